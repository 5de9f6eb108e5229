// Builds elements and formats quantities. File names and unit output are untrusted, so text only ever enters the page as
// text nodes.
"use strict";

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

const duration = (ms) => {
  const [s, min, h] = [1000, 60000, 3600000].map((unit) => Math.floor(ms / unit));
  return h ? `${h} h ${min % 60} min` : min ? `${min} min ${s % 60} s` : `${s} s`;
};

function clock(unixMs) {
  const time = new Date(unixMs);
  const isToday = time.toDateString() === new Date().toDateString();
  const day = isToday ? "" : `${time.toLocaleDateString("en-GB", { day: "numeric", month: "short" })} `;
  return day + time.toLocaleTimeString("en-GB");
}
