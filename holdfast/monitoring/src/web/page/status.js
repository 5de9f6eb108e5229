// Shows the daemon's status. The verdict and the problems are the daemon's; this script does not judge the cluster.
"use strict";

const ROLE_TONES = { active: "ok", standby: "accent", removed: "info", outdated: "info", unreachable: "critical", halted: "critical" };
const UNIT_TONES = { healthy: "ok", stopped: "info", failed: "critical" };

function showPlacement(status) {
  const placement = status?.placement;
  const successor = placement?.action === "stay" && `Successor: ${placement.successors.join(" or ") || "none"}.`;
  const next = placement && placement.action !== "stay" && `Next: ${placement.next}`;
  const calls = status?.calls != null && `Calls: ${status.calls}.`;
  show("placement", ...prose([placement?.summary, next, successor, calls].filter(Boolean).join(" ")));
}

// The title is the headline of `holdfast status`, without the id of the worst problem.
function showVerdict(status, isStale) {
  const headline = status?.headline.replace(/ - \[[^\]]*\]$/, "");
  byId("verdict").dataset.health = isStale ? "unknown" : status.health;
  document.title = `${isStale ? "Unknown" : status.health.toUpperCase()} · ${status?.cluster ?? "Holdfast"}`;
  show("verdict-title", isStale ? "Unknown" : headline);
  show("verdict-detail", isStale && status ? `The last known verdict was ${headline}.` : "");
  showPlacement(isStale ? null : status);
}

const isCurrent = (node) => node.reachable && !node.outdated;
const address = (vip) => vip.split("/")[0];
const list = (names) => new Intl.ListFormat("en-GB").format(names);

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
  if (!node.last_heard_unix_ms) return [["Last heard", "never"]];
  if (!isCurrent(node)) return [["Last heard", clock(node.last_heard_unix_ms)], ["Role then", node.last_known_role]];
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
    // The node that was asked cannot tell whether one that does not answer is down.
    const role = node.outdated ? "outdated" : node.role === "down" ? "unreachable" : node.role;
    const tone = ROLE_TONES[role] ?? "warning";
    const fact = ([name, value]) => element("div", "", element("dt", "", name), element("dd", "", value));
    const made = element(
      "article",
      `node ${tone}`,
      element("h3", "", node.name, pill(tone, role)),
      element("p", "muted", node.address),
      status.vip && element("div", "vip", ...node.vips_held.map((vip) => pill("ok", `VIP ${address(vip)}`))),
      element("dl", "", ...nodeFacts(node).map(fact)),
    );
    Object.assign(made.dataset, { node: node.name, role });
    return made;
  };
  show("nodes", ...status.nodes.map(card));
  const loose = status.vips.filter((vip) => !status.nodes.some((node) => node.vips_held.includes(vip)));
  const nobody = status.nodes.every((node) => isCurrent(node) && node.role !== "suspended") ? "No node holds" : "No node that answers holds";
  show("vips", loose.length ? `${nobody} the VIP ${list(loose.map(address))}.` : "");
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
  if (!isCurrent(one) || !isCurrent(other)) return ["info", "unknown"];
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
    Object.assign(made.dataset, { pair: `${from}-${to}`, names: `${one.name} – ${other.name}` });
    made.title = `Replication between ${one.name} and ${other.name}: ${label}`;
    return made;
  };
  show("links", ...[[0, 2], [0, 1], [1, 2]].map(link));
}

function showUnits(status) {
  const notes = (part) => [part.since_unix_ms && `since ${clock(part.since_unix_ms)}`, !part.critical && "not critical", part.detail];
  const item = (part, where, services = []) =>
    element(
      "li",
      "",
      element("span", "", part.name, where && element("span", "muted", ` on ${where}`)),
      pill(UNIT_TONES[part.state] ?? "warning", part.state),
      element("p", "muted", notes(part).filter(Boolean).join(" · ")),
      services.length > 0 && element("ul", "services", ...services.map((service) => item(service))),
    );
  // A stopped unit on a standby is normal.
  const isShown = (node, unit) => node.name === status.active || !["stopped", "unknown"].includes(unit.state);
  const items = status.nodes.filter(isCurrent).flatMap((node) =>
    node.units.filter((unit) => isShown(node, unit)).map((unit) => item(unit, node.name !== status.active && node.name, unit.services)),
  );
  show("units-where", status.active && items.length ? `on ${status.active}` : "");
  show("units", ...(items.length ? items : [element("li", "empty muted", whyNoUnits(status))]));
}

function whyNoUnits(status) {
  const candidates = status.nodes.filter((node) => (status.active ? node.name === status.active : node.role !== "removed"));
  const silent = candidates.filter((node) => !isCurrent(node)).map((node) => node.name);
  if (silent.length) return `Unknown: there is no current report from ${list(silent)}.`;
  if (candidates.some((node) => !node.agent_connected)) return "Unknown: vip-agent does not report.";
  return status.active ? "No units are configured." : "No unit is running.";
}

function showStatus(status) {
  show("cluster", status.cluster);
  showProblems(status.problems);
  showNodes(status);
  showLinks(status);
  showUnits(status);
}
