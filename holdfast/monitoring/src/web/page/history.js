// Shows the events and the outages. Both lists arrive oldest first, and are shown newest first.
"use strict";

const PHASES = { detected: "Detection", lease: "Election", mounted: "Mount", vip: "VIP", units: "PBX start" };

// Calls are restored within this time of the end of an outage.
const RESTORED_WITHIN_MS = 30000;

const beginning = (event) => event.failover?.began_unix_ms ?? event.unix_ms - (event.duration_ms ?? 0);
const ending = (event) => beginning(event) + (event.duration_ms ?? 0);
const length = (ms) => (ms < 120000 ? seconds(ms) : duration(ms));
const rows = (items) => (items.length ? items.toReversed() : [element("li", "empty muted", "None in the history.")]);

// Returns the bar and the legend of a move's phases.
function phases({ kind, failover }, longestMs) {
  // Each phase is reported as its end, counted from the beginning. Units may start before the VIP is there.
  const ends = Object.keys(PHASES).map((phase) => [phase, failover[`${phase}_ms`]]);
  const passed = ends.filter(([, ms]) => ms != null).sort((one, other) => one[1] - other[1]);
  const [bar, legend] = [element("div", "bar"), element("div", "legend")];
  passed.forEach(([phase, endMs], index) => {
    const tookMs = endMs - (passed[index - 1]?.[1] ?? 0);
    const name = phase === "detected" && kind === "switchover" ? "PBX stop" : PHASES[phase];
    const segment = element("span", `phase-${phase}`);
    segment.style.width = `${(100 * tookMs) / longestMs}%`;
    bar.append(segment);
    legend.append(element("span", `phase-${phase}`, `${name} ${tookMs} ms`));
  });
  return [bar, legend];
}

function showOutages(events) {
  const [restorations, outages] = [true, false].map((is) => events.filter((event) => (event.kind === "calls-restored") === is));
  const longestMs = Math.max(1, ...outages.filter((event) => event.failover).map((event) => event.duration_ms));
  const outageOf = (restored) =>
    outages.findLast((event) => beginning(event) <= restored.unix_ms && restored.unix_ms <= ending(event) + RESTORED_WITHIN_MS);
  const restoredAfter = Map.groupBy(restorations, outageOf);
  const parts = (event) => {
    const { kind, failover } = event;
    const [badge, isFailure] = [failover?.drill ? "drill" : kind, kind === "failover" && !failover.drill];
    const before = failover?.calls != null && `Calls before the move: ${failover.calls}`;
    const head = element(
      "div",
      "head",
      pill(isFailure || kind === "outage" ? "warning" : "info", badge),
      element("strong", "", ...prose(failover ? `${failover.from} → ${failover.to} in ${length(event.duration_ms)}` : event.message)),
      isFailure && element("span", "muted", ...prose(failover.reason)),
      element("time", "", clock(beginning(event))),
    );
    const calls = restoredAfter.get(event)?.at(-1).message ?? before;
    return [head, ...(failover ? phases(event, longestMs) : []), calls && element("p", "calls", calls)];
  };
  // A move during a longer outage is shown in the row of that outage.
  const contains = (outage, event) => outage.kind === "outage" && beginning(outage) <= beginning(event) && beginning(event) <= ending(outage);
  const incidents = Map.groupBy(outages, (event) => (event.failover && outages.find((outage) => contains(outage, event))) || event);
  const item = ([incident, events]) => element("li", "", ...[...new Set([incident, ...events])].flatMap(parts));
  show("failovers", ...rows([...incidents].map(item)));
}

// A problem has one row, at its beginning, although it may have been raised twice and cleared.
function showEvents(events) {
  const cleared = events.filter((event) => event.kind === "problem-cleared");
  const ends = new Map(cleared.flatMap((end) => end.clears.map((id) => [id, end])));
  const incident = (event) => (event.kind === "problem-raised" ? (ends.get(event.id)?.id ?? event.key) : event.id);
  // The restart of a unit has an event of its own, and outages have their own list.
  const shown = events.filter((event) => event.problem?.id !== "unit-restarted" && event.kind !== "outage");
  const item = (group) => {
    const [first, last] = [group[0], group.at(-1)];
    const end = group.find((event) => event.kind === "problem-cleared");
    const worst = group.findLast((event) => event !== end) ?? end;
    const note = first.kind === "problem-raised" && (end ? `lasted ${duration(end.duration_ms)}` : "not cleared");
    const text = element("p", "", ...prose(worst.message), note && element("span", "muted", ` · ${note}`));
    const badge = first === end ? pill("ok", "cleared") : pill(last.severity, last.severity);
    return element("li", "", element("time", "", clock(first.unix_ms)), badge, text);
  };
  show("events", ...rows([...Map.groupBy(shown, incident).values()].map(item)));
}
