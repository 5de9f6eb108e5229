// Draws time series as SVG.
"use strict";

const PLOT = { height: 130, left: 66, right: 6, top: 8, bottom: 20 };
// The line is interrupted where the daemon has no points for longer than this.
const GAP_MS = 10000;

function svg(tag, attributes, ...children) {
  const element = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  element.append(...children);
  return element;
}

// Returns the top of the axis: 1, 2, 4 or 10 times a power of ten, in units that are a power of `base`.
function axisTop(highest, base) {
  const unit = base ** Math.floor(Math.log(highest) / Math.log(base));
  const decade = 10 ** Math.floor(Math.log10(highest / unit));
  const top = [1, 2, 4, 10].map((factor) => factor * decade).find((step) => step * unit >= highest);
  return (top >= 1000 ? base : top) * unit;
}

// `marks` are the times of failovers, which are drawn as vertical lines.
function plot({ points, keys, format, base, width, marks, label }) {
  const end = points.at(-1)?.unix_ms ?? 0;
  const known = end - (points[0]?.unix_ms ?? 0);
  const minutes = [1, 2, 5].find((count) => count * 60000 >= known) ?? 10;
  const start = end - minutes * 60000;
  const shown = points.filter((point) => point.unix_ms >= start && point.unix_ms <= end);
  const top = axisTop(Math.max(base, ...shown.flatMap((point) => keys.map((key) => point[key] ?? 0))), base);
  const [right, bottom] = [width - PLOT.right, PLOT.height - PLOT.bottom];
  const x = (ms) => (PLOT.left + ((ms - start) / (end - start)) * (right - PLOT.left)).toFixed(1);
  const y = (value) => +(bottom - (value / top) * (bottom - PLOT.top)).toFixed(1);

  const grid = [0, top / 2, top].flatMap((value) => [
    svg("line", { class: "grid", x1: PLOT.left, x2: right, y1: y(value), y2: y(value) }),
    svg("text", { x: PLOT.left - 6, y: y(value) + 4, "text-anchor": "end" }, value ? format(value) : "0"),
  ]);
  const lines = keys.map((key, index) => {
    const step = (point, at) => {
      if (point[key] == null) return "";
      const before = shown[at - 1];
      const continues = before?.[key] != null && point.unix_ms - before.unix_ms < GAP_MS;
      return `${continues ? "L" : "M"}${x(point.unix_ms)} ${y(point[key])}h0`;
    };
    return svg("path", { class: `series-${index}`, d: shown.map(step).join("") });
  });
  const failovers = marks
    .filter((ms) => ms >= start && ms <= end)
    .map((ms) => svg("line", { class: "mark", x1: x(ms), x2: x(ms), y1: PLOT.top, y2: bottom }));
  return svg(
    "svg",
    { viewBox: `0 0 ${width} ${PLOT.height}`, role: "img", "aria-label": label },
    ...grid,
    svg("text", { x: PLOT.left, y: PLOT.height - 5 }, `${minutes} min ago`),
    svg("text", { x: right, y: PLOT.height - 5, "text-anchor": "end" }, "now"),
    ...failovers,
    ...lines.reverse(),
  );
}

function showPlots(points, marks) {
  const draw = (id, series, format, base) => {
    const latest = (key) => points.at(-1)?.[key];
    const missing = latest("written_bytes_per_s") == null ? "unknown" : "–";
    const entry = ([key, name], index) =>
      element("span", `series-${index}`, `${name} ${latest(key) == null ? missing : format(latest(key))}`);
    const legend = element("div", "legend", ...Object.entries(series).map(entry));
    const [keys, width] = [Object.keys(series), Math.max(200, byId(id).clientWidth)];
    show(id, plot({ points, keys, format, base, width, marks, label: legend.textContent }), legend);
  };
  draw("plot-write", { write_p50_us: "median", write_p99_us: "99th percentile" }, micros, 1000);
  draw("plot-fsync", { fsync_p50_us: "median", fsync_p99_us: "99th percentile" }, micros, 1000);
  draw("plot-throughput", { written_bytes_per_s: "written", read_bytes_per_s: "read" }, (rate) => `${bytes(rate)}/s`, 1024);
}
