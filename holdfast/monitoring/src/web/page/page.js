// Polls the daemon and shows its answers. File names and unit output are untrusted, so text only ever enters the page as
// text nodes. The verdict and the problems are the daemon's; this script does not judge the cluster.
"use strict";

const POLL_MS = 1000;
const STALE_AFTER_MS = 4000;
const EVENTS_SHOWN = 15;
const FAILOVERS_SHOWN = 10;

const VERDICTS = { ok: "Healthy", degraded: "Degraded, but serving", critical: "No service" };
const ROLE_TONES = { active: "ok", standby: "accent", removed: "info", down: "critical", halted: "critical" };
const UNIT_TONES = { healthy: "ok", stopped: "info", failed: "critical" };
const PHASES = { detected: "Detection", lease: "Election", mounted: "Mount", vip: "VIP", units: "PBX start" };

const state = { status: null, events: [], failovers: [], points: [], answeredAt: null, failure: null };

const byId = (id) => document.getElementById(id);

function element(tag, className, ...children) {
  const made = document.createElement(tag);
  if (className) made.className = className;
  made.append(...children.filter(Boolean));
  return made;
}

const pill = (tone, text) => element("span", `pill ${tone}`, text);

// Replaces only the children that changed, so text that the reader has selected stays selected.
function show(id, ...children) {
  const parent = byId(id);
  const wanted = children.map((child) => (typeof child === "string" ? document.createTextNode(child) : child));
  const present = [...parent.childNodes];
  wanted.forEach((child, index) => {
    if (!present[index]) parent.append(child);
    else if (!present[index].isEqualNode(child)) present[index].replaceWith(child);
  });
  present.slice(wanted.length).forEach((child) => child.remove());
}

// Sets `commands` in a monospace font.
function prose(text) {
  const parts = text.split("`");
  return parts.length % 2 ? parts.map((part, index) => (index % 2 ? element("code", "", part) : part)) : [text];
}

function scaled(value, base, units) {
  const power = Math.max(0, Math.min(units.length - 1, Math.floor(Math.log(value) / Math.log(base) + 1e-9)));
  const number = value / base ** power;
  return `${+number.toFixed(number < 100 ? 1 : 0)} ${units[power]}`;
}

const bytes = (count) => scaled(count, 1024, ["B", "KiB", "MiB", "GiB", "TiB"]);
const micros = (us) => scaled(us, 1000, ["µs", "ms", "s"]);
// This rounds down, as `holdfast status` does.
const seconds = (ms) => `${(Math.floor(ms / 10) / 100).toFixed(2)} s`;

function age(ms) {
  const [limit, unit] = [[172800, "days"], [7200, "h"], [120, "min"]].find(([from]) => ms / 1000 >= from) ?? [2, "s"];
  return `${Math.floor(ms / 1000 / (limit / 2))} ${unit}`;
}

function clock(unixMs) {
  const time = new Date(unixMs);
  const isToday = time.toDateString() === new Date().toDateString();
  const day = isToday ? "" : `${time.toLocaleDateString("en-GB", { day: "numeric", month: "short" })} `;
  return day + time.toLocaleTimeString("en-GB");
}

function showPlacement(status) {
  const placement = status?.placement;
  const successor = placement?.action === "stay" && `Successor: ${placement.successors.join(" or ") || "none"}.`;
  const next = placement && placement.action !== "stay" && `Next: ${placement.next}`;
  const calls = status?.calls != null && `Calls: ${status.calls}.`;
  show("placement", ...prose([placement?.summary, next, successor, calls].filter(Boolean).join(" ")));
}

function showVerdict(status, isStale) {
  const title = isStale ? "Unknown" : (VERDICTS[status.health] ?? status.health);
  byId("verdict").dataset.health = isStale ? "unknown" : status.health;
  document.title = `${title} · ${status?.cluster ?? "Holdfast"}`;
  show("verdict-title", title);
  showPlacement(isStale ? null : status);
  if (isStale) {
    show("verdict-detail", status ? `The last known verdict was: ${VERDICTS[status.health]}.` : "");
    return;
  }
  // The headline is that of `holdfast status`, where it begins with the verdict.
  const state = status.headline.replace(/^\w+: /, "").replace(/ - \[[^\]]*\]$/, "");
  const detail = status.health === "critical" ? `${state}: ${status.problems[0].summary}` : state;
  show("verdict-detail", ...prose(detail));
}

function showProblems(problems) {
  byId("problems-section").hidden = problems.length === 0;
  const item = (problem) => {
    const since = problem.since_unix_ms && ` · since ${clock(problem.since_unix_ms)}`;
    const text = element(
      "div",
      "",
      element("p", "", element("strong", "", ...prose(problem.summary))),
      problem.advice && element("p", "", ...prose(problem.advice)),
      element("div", "muted", element("code", "", problem.id), since),
    );
    return element("li", "", pill(problem.severity, problem.severity), text);
  };
  show("problems", ...problems.map(item));
}

function healthyRun(node) {
  if (!node.units.length) return [];
  const last = node.pbx_last_healthy_unix_ms;
  const when = node.pbx_healthy ? "now" : last ? `${age(Math.max(0, node.unix_ms - last))} ago` : "never";
  return [["PBX last healthy", node.software_changed_since ? `${when}, software changed` : when]];
}

function nodeFacts(node) {
  if (!node.reachable) return [["Last heard", node.last_heard_unix_ms ? clock(node.last_heard_unix_ms) : "never"]];
  if (node.copy) return [["Resync", `${Math.floor(node.copy.permille / 10)} %`], ["Received", bytes(node.copy.bytes)]];
  const scrub = node.scrub?.ended_unix_ms ? `${age(Math.max(0, node.unix_ms - node.scrub.ended_unix_ms))} ago` : "never";
  return [
    node.role === "active"
      ? ["Mount", node.writable ? "serving" : "not serving"]
      : ["Ready for a switchover", node.could_take_over ? "yes" : node.priority === 0 ? "never (priority 0)" : "no"],
    ...(node.priority === 0 ? [] : healthyRun(node)),
    ["Free space", bytes(node.store_free_bytes)],
    ["Last scrub", node.scrub?.running ? "running" : scrub],
    ["Uptime", age(node.uptime_ms)],
    ["Version", node.commit ? `${node.version} (${node.commit})` : node.version],
  ];
}

function showNodes(status) {
  const card = (node) => {
    const tone = ROLE_TONES[node.role] ?? "warning";
    const facts = nodeFacts(node).flatMap(([name, value]) => [element("dt", "", name), element("dd", "", value)]);
    const made = element(
      "article",
      `node ${tone}`,
      element("h3", "", node.name, pill(tone, node.role)),
      element("p", "muted", node.address),
      status.vip && element("div", "vip", node.vip && pill("ok", `VIP ${status.vip.split("/")[0]}`)),
      element("dl", "", ...facts),
    );
    Object.assign(made.dataset, { node: node.name, role: node.role });
    return made;
  };
  show("nodes", ...status.nodes.map(card));
  const backup = status.backups.find((job) => job.name === "backup");
  const verified = backup?.verified_unix_ms ? `last verified ${clock(backup.verified_unix_ms)}` : "not verified";
  show("backup", `Last backup: ${backup ? `${clock(backup.succeeded_unix_ms)} on ${backup.node}; repository ${verified}` : "none"}`);
}

// Returns the tone and the label of the replication link between two nodes.
function linkState(status, one, other) {
  const reportOf = (node, peer) => node.links.filter((link) => link.peer === peer.name);
  const reports = [...reportOf(one, other), ...reportOf(other, one)];
  const standby = { [one.name]: other, [other.name]: one }[status.active];
  if (one.role === "removed" || other.role === "removed") return ["info", "removed"];
  if (one.copy || other.copy) return standby ? ["warning", "resync"] : ["info", "idle"];
  if (reports.some((link) => link.replication_error)) return ["critical", "down"];
  if (!one.reachable || !other.reachable) return ["info", "unknown"];
  if (!standby) return ["info", "idle"];
  const isStalled = (problem) => problem.id === "replication-stalled" && problem.node === standby.name;
  if (status.problems.some(isStalled)) return ["critical", "stalled"];
  if (standby.role === "standby") return ["ok", "in sync"];
  return ["warning", standby.lag_bytes ? `${bytes(standby.lag_bytes)} behind` : "waiting"];
}

function showLinks(status) {
  const link = ([from, to]) => {
    const [one, other] = [status.nodes[from], status.nodes[to]];
    const [tone, label] = linkState(status, one, other);
    const made = element("div", `link ${tone}`, pill(tone, label));
    made.dataset.pair = `${from}-${to}`;
    made.title = `Replication between ${one.name} and ${other.name}: ${label}`;
    return made;
  };
  show("links", ...[[0, 2], [0, 1], [1, 2]].map(link));
}

function showUnits(status) {
  const item = (node, unit) =>
    element(
      "li",
      "",
      element("span", "", unit.name, node.name !== status.active && element("span", "muted", ` on ${node.name}`)),
      pill(UNIT_TONES[unit.state] ?? "warning", unit.state),
      element("p", "muted", [`since ${clock(unit.since_unix_ms)}`, !unit.critical && "not critical", unit.detail].filter(Boolean).join(" · ")),
    );
  // A stopped unit on a standby is normal.
  const items = status.nodes.flatMap((node) =>
    node.units.filter((unit) => node.name === status.active || !["stopped", "unknown"].includes(unit.state)).map((unit) => item(node, unit)),
  );
  const hasUnits = status.nodes.some((node) => node.units.length > 0);
  show("units-where", status.active && items.length ? `on ${status.active}` : "");
  show("units", ...(items.length ? items : [element("li", "empty muted", hasUnits ? "No unit is running." : "No units are reported.")]));
}

function showPlots() {
  const marks = state.failovers.map((event) => event.failover.began_unix_ms);
  const draw = (id, series, format, base) => {
    const latest = (key) => state.points.at(-1)?.[key];
    const entry = ([key, name], index) =>
      element("span", `series-${index}`, `${name} ${latest(key) == null ? "–" : format(latest(key))}`);
    const legend = element("div", "legend", ...Object.entries(series).map(entry));
    const [keys, width] = [Object.keys(series), Math.max(200, byId(id).clientWidth)];
    show(id, plot({ points: state.points, keys, format, base, width, marks, label: legend.textContent }), legend);
  };
  draw("plot-write", { write_p50_us: "median", write_p99_us: "99th percentile" }, micros, 1000);
  draw("plot-fsync", { fsync_p50_us: "median", fsync_p99_us: "99th percentile" }, micros, 1000);
  draw("plot-throughput", { written_bytes_per_s: "written", read_bytes_per_s: "read" }, (rate) => `${bytes(rate)}/s`, 1024);
}

function showFailovers(events) {
  const longestMs = Math.max(1, ...events.map((event) => event.duration_ms));
  const item = ({ kind, failover, duration_ms }) => {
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
    const head = element(
      "div",
      "head",
      pill(kind === "failover" ? "warning" : "info", kind),
      element("strong", "", `${failover.from} → ${failover.to} in ${seconds(duration_ms)}`),
      kind === "failover" && element("span", "muted", failover.reason),
      element("time", "", clock(failover.began_unix_ms)),
    );
    return element("li", "", head, bar, legend);
  };
  show("failovers", ...(events.length ? events.map(item) : [element("li", "muted", "None in the history.")]));
}

function showEvents(events) {
  const item = (event) => {
    const badge = event.kind === "problem-cleared" ? pill("ok", "cleared") : pill(event.severity, event.severity);
    return element("li", "", element("time", "", clock(event.unix_ms)), badge, element("p", "", ...prose(event.message)));
  };
  show("events", ...(events.length ? events.map(item) : [element("li", "empty muted", "None in the history.")]));
}

// This runs on a timer of its own, so it does not depend on a request that hangs.
function showFreshness() {
  const { status, answeredAt, failure } = state;
  // The monotonic clock may stand still while a phone sleeps, and the wall clock may be set back.
  const ageMs = answeredAt ? Math.max(Date.now() - answeredAt.wall, performance.now() - answeredAt.steady) : performance.now();
  const isStale = ageMs > STALE_AFTER_MS || (!status && failure !== null);
  document.body.classList.toggle("stale", isStale);
  byId("stale").hidden = !isStale;
  const why = failure ?? "There is no answer.";
  const since = status ? `These data are stale: ${status.asked} last reported at ${clock(answeredAt.wall)}.` : "There are no data yet.";
  show("stale", isStale ? `${since} ${why} Try another node, or run holdfast status.` : "");
  if (status) show("source", `As seen by ${status.asked} · ${isStale ? `${age(ageMs)} old` : "live"}`);
  if (status || isStale) showVerdict(status, isStale);
}

async function get(path) {
  // A base without the user name and password is needed, because fetch refuses a URL that has them.
  const url = new URL(path, location.origin + location.pathname);
  const response = await fetch(url, { signal: AbortSignal.timeout(STALE_AFTER_MS) }).catch(() => {
    throw new Error("The node does not answer.");
  });
  if (response.status === 401) throw new Error("The password was refused; reload the page.");
  if (!response.ok) throw new Error("The daemon is starting or cannot produce a status.");
  return response.json();
}

async function poll() {
  try {
    const [status, events, failovers, points] = await Promise.all([
      get("api/status"),
      get(`api/events?limit=${EVENTS_SHOWN}`),
      get(`api/events?kind=failover,switchover&limit=${FAILOVERS_SHOWN}`),
      get("api/traffic"),
    ]);
    Object.assign(state, { status, points, events: events.reverse(), failovers: failovers.reverse(), failure: null });
    show("cluster", status.cluster);
    showProblems(status.problems);
    showNodes(status);
    showLinks(status);
    showUnits(status);
    showPlots();
    showFailovers(state.failovers);
    showEvents(state.events);
    state.answeredAt = { wall: Date.now(), steady: performance.now() };
  } catch (error) {
    state.failure = error.message;
  }
  showFreshness();
  setTimeout(poll, POLL_MS);
}

show("zone", `Times are in ${Intl.DateTimeFormat().resolvedOptions().timeZone}. This page is read-only.`);
addEventListener("resize", showPlots);
setInterval(showFreshness, 500);
poll();
