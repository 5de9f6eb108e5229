// Polls the daemon. The status has a request of its own, so that the history never delays it on a slow line.
"use strict";

const POLL_MS = 1000;
const STALE_AFTER_MS = 4000;
const STATUS_WITHIN_MS = 10000;
const HISTORY_WITHIN_MS = 120000;
// The daemon adds a point at most this often, and keeps this many.
const [POINT_MS, POINTS_MAX] = [2000, 300];

const state = { status: null, answeredAt: null, failure: null, isRefused: false, isLoading: false, points: [], pointsAt: 0 };
// A list is loaded again only when the history has changed, or when the reader asks for more.
const lists = {
  failovers: { query: "kind=failover,switchover,outage,calls-restored&", limit: 10, events: [], draw: showOutages },
  events: { query: "", limit: 25, events: [], draw: showEvents },
};

// This runs on a timer of its own, so it does not depend on a request that hangs.
function showFreshness() {
  const { status, answeredAt, failure } = state;
  // The monotonic clock may stand still while a phone sleeps, and the wall clock may be set back.
  const ageMs = answeredAt ? Math.max(Date.now() - answeredAt.wall, performance.now() - answeredAt.steady) : performance.now();
  const isStale = ageMs > STALE_AFTER_MS || state.isRefused || (!status && failure !== null);
  document.body.classList.toggle("stale", isStale);
  byId("stale").hidden = !isStale;
  const why = failure ?? "There is no answer.";
  const since = status ? `These data are stale: ${status.asked} last reported at ${clock(answeredAt.wall)}.` : "There are no data yet.";
  show("stale", isStale ? `${since} ${why} Try another node, or run holdfast status.` : "");
  if (status) show("source", `As seen by ${status.asked} · ${isStale ? `${age(ageMs)} old` : "live"}`);
  if (status || isStale) showVerdict(status, isStale);
}

// Returns the answer's JSON and its version. Without JSON, the answer still has the version that was given.
async function get(path, withinMs, version) {
  if (state.isRefused) throw new Error(state.failure);
  // A base without the user name and password is needed, because fetch refuses a URL that has them.
  const url = new URL(path, location.origin + location.pathname);
  // The first header keeps a refusal from opening the login dialog.
  const headers = { "X-Requested-With": "fetch", ...(version && { "If-None-Match": version }) };
  const silent = () => Promise.reject(new Error("The node does not answer."));
  const response = await fetch(url, { headers, signal: AbortSignal.timeout(withinMs) }).catch(silent);
  if (response.status === 304) return { version };
  if (response.status === 401) Object.assign(state, { isRefused: true, failure: "The password was refused. Reload the page to log in." });
  if (!response.ok) throw new Error(state.isRefused ? state.failure : "The daemon is starting or cannot produce a status.");
  return { json: await response.json().catch(silent), version: response.headers.get("ETag") };
}

function drawPlots() {
  showPlots(state.points, lists.failovers.events.filter((event) => event.failover).map(beginning));
}

async function loadHistory() {
  for (const [name, list] of Object.entries(lists)) {
    const limit = list.limit;
    const { json, version } = await get(`api/events?${list.query}limit=${limit}`, HISTORY_WITHIN_MS, list.loaded === limit && list.version);
    if (!json) continue;
    Object.assign(list, { events: json, version, loaded: limit });
    list.draw(json);
    byId(`more-${name}`).hidden = json.length < limit;
  }
  const askedAt = Date.now();
  const limit = Math.min(POINTS_MAX, Math.ceil(Math.abs(askedAt - state.pointsAt) / POINT_MS) + 2);
  const { json: newest } = await get(`api/traffic?limit=${limit}`, HISTORY_WITHIN_MS);
  const older = state.points.filter((point) => point.unix_ms < newest[0]?.unix_ms);
  Object.assign(state, { points: [...older, ...newest].slice(-POINTS_MAX), pointsAt: askedAt });
  drawPlots();
}

async function poll() {
  const pause = new Promise((resolve) => setTimeout(resolve, POLL_MS));
  try {
    const { json: status } = await get("api/status", STATUS_WITHIN_MS);
    showStatus(status);
    Object.assign(state, { status, answeredAt: { wall: Date.now(), steady: performance.now() } });
    if (!state.isRefused) state.failure = null;
    if (!state.isLoading) {
      state.isLoading = true;
      const note = (text) => show("history-failure", text);
      loadHistory()
        .then(() => note(""), (error) => note(`The graphs and the history are stale. ${error.message}`))
        .finally(() => (state.isLoading = false));
    }
  } catch (error) {
    state.failure = error.message;
  }
  showFreshness();
  if (!state.isRefused) pause.then(poll);
}

show("zone", `Times are in ${Intl.DateTimeFormat().resolvedOptions().timeZone}. This page is read-only.`);
for (const [name, list] of Object.entries(lists)) byId(`more-${name}`).addEventListener("click", () => (list.limit = 4 * list.loaded));
addEventListener("resize", drawPlots);
// A frozen tab runs no timer, but still shows its title.
document.addEventListener("freeze", () => showVerdict(state.status, true));
setInterval(showFreshness, 500);
poll();
