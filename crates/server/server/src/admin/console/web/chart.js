// A line chart of the history. The pointer or the arrow keys choose the moment that the legend shows.

import { h, svg, update } from "./dom.js";
import * as format from "./format.js";

const [WIDTH, HEIGHT] = [600, 100];
const SHORTEST_SPAN = 60;
// The style sheet has this many kinds of lines.
const STYLES = 6;

// The next round number above `highest`, in units that grow by `step`.
function ceiling(highest, step) {
  const unit = step ** Math.floor(Math.log(Math.max(highest, 1)) / Math.log(step));
  const round = [1, 2, 4, 6, 10, 20, 40, 60, 100, 200, 400, 600].find((it) => it * unit >= highest);
  return (round ?? step) * unit;
}

export function chart(title, unit) {
  const step = unit === format.size || unit === format.flow ? 1024 : 1000;
  const plot = h("div", { class: "plot", role: "slider", tabindex: 0, "aria-label": `${title}: moment` });
  const [legend, heading, moment, axis] = [h("dl", { class: "legend" }), h("b", null, title), h("span"), h("div", { class: "axis" })];
  // Each line has a name, and a value or null for each time.
  let history = { time: [], lines: [] };
  // The chosen time; undefined follows the newest point.
  let chosen;
  const end = () => history.time.at(-1);
  const start = () => Math.min(history.time[0], end() - SHORTEST_SPAN);
  const place = () => {
    const found = history.time.findIndex((time) => time >= chosen);
    return found < 0 ? history.time.length - 1 : found;
  };

  function draw() {
    const at = place();
    if (at < 0) return;
    const { lines } = history;
    const style = (line) => `line-${line % STYLES}`;
    const top = ceiling(Math.max(0, ...lines.map(({ values }) => Math.max(...values))), step);
    const x = (time) => (WIDTH * (time - start()) / (end() - start())).toFixed(1);
    const y = (value) => (HEIGHT * (1 - value / top)).toFixed(1);
    const path = (values) => values.map((value, point) => value === null ? ""
      : `${values[point - 1] == null ? "M" : "L"}${x(history.time[point])} ${y(value)}`).join("");
    // A point without neighbours is a line of length 0, which its round ends make visible.
    const dots = (values) => path(values.map((value, point) =>
      (values[point - 1] == null && values[point + 1] == null ? value : null))).replace(/[^M]+/g, "$&h0");
    update(plot,
      h("span", null, unit(top)), h("span", null, unit(top / 2)), h("span", null, "0"),
      svg("svg", { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", "aria-hidden": "true" },
        svg("path", { class: "grid", d: [0, HEIGHT / 2, HEIGHT].map((it) => `M0 ${it}H${WIDTH}`).join("") }),
        lines.map(({ values }, line) => svg("path", { class: style(line), d: path(values) })),
        lines.map(({ values }, line) => svg("path", { class: `${style(line)} dots`, d: dots(values) })),
        chosen !== undefined && svg("path", { class: "cursor", d: `M${x(history.time[at])} 0V${HEIGHT}` })));
    update(axis, h("span", null, format.time(start())), h("span", null, format.time(end())));
    update(moment, chosen === undefined ? "" : format.time(history.time[at]));
    const values = lines.map((line) => [line.name, unit(line.values[at])]);
    update(legend, values.map(([name, value], line) =>
      h("div", null, h("dt", { class: style(line) }, name), h("dd", null, value))));
    const spoken = [format.time(history.time[at]), ...values.map((pair) => pair.join(" "))].join(", ");
    Object.assign(plot, { ariaValueMax: history.time.length - 1, ariaValueNow: at, ariaValueText: spoken });
  }

  function choose(time) {
    chosen = time;
    draw();
  }

  plot.ariaValueNow = 0;
  plot.addEventListener("pointermove", (event) => {
    const box = plot.querySelector("svg")?.getBoundingClientRect();
    if (box) choose(start() + (end() - start()) * (event.clientX - box.left) / box.width);
  });
  plot.addEventListener("keydown", (event) => {
    const steps = { ArrowLeft: -1, ArrowRight: 1, PageDown: -12, PageUp: 12, Home: -Infinity, End: Infinity };
    if (!(event.key in steps)) return;
    event.preventDefault();
    choose(history.time[Math.min(Math.max(place() + steps[event.key], 0), history.time.length - 1)]);
  });
  // A fixed moment keeps a screen reader from reading each new point.
  plot.addEventListener("focus", () => choose(chosen ?? end()));
  plot.addEventListener("blur", () => choose(undefined));
  plot.addEventListener("pointerleave", () => document.activeElement === plot || choose(undefined));
  return {
    element: h("section", { class: "card chart" }, h("h3", null, heading, moment), plot, axis, legend),
    show(newest) {
      history = newest;
      update(heading, title, history.detail ? `: ${history.detail}` : null);
      draw();
    },
  };
}
