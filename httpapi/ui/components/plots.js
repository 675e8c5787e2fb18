// Charts of a job's recent runs. Each has a text summary for screen readers.

import { element, svg } from "../lib/dom.js";
import { toneOf } from "./states.js";
import { duration } from "../lib/format.js";

const HEIGHT = 100;
const SLOT = 10;

/** Draw one bar per run, oldest first. `valueOf` returns milliseconds, or null to omit the run. */
export function barPlot({ title, runs, valueOf, slots = 60 }) {
  const shown = runs.map((run) => ({ run, ms: valueOf(run) })).filter(({ ms }) => ms !== null).slice(0, slots).reverse();
  if (shown.length === 0) return element("div", {}, element("h3", {}, title), element("p", { class: "soft" }, "No runs have started yet."));
  const sorted = shown.map(({ ms }) => ms).sort((a, b) => a - b);
  const max = Math.max(sorted.at(-1), 1);
  const median = percentile(sorted, 0.5);
  const p95 = percentile(sorted, 0.95);
  const summary = `median ${duration(median)}, p95 ${duration(p95)}, max ${duration(sorted.at(-1))}`;
  const width = Math.max(shown.length, 20) * SLOT;
  const figure = svg("svg", {
    class: "plot-figure",
    role: "img",
    "aria-label": `${title} of the last ${shown.length} runs: ${summary}`,
    viewBox: `0 0 ${width} ${HEIGHT}`,
    preserveAspectRatio: "none",
  });
  for (const part of [0.25, 0.5, 0.75]) figure.append(svg("line", { class: "plot-line", x1: 0, x2: width, y1: HEIGHT * part, y2: HEIGHT * part }));
  shown.forEach(({ run, ms }, index) => {
    const height = Math.max((ms / max) * (HEIGHT - 4), 1.5);
    const bar = svg("rect", { x: width - (shown.length - index) * SLOT + 1.5, y: HEIGHT - height, width: SLOT - 3, height, class: `fill-${toneOf(run.state)}` });
    bar.append(svg("title", {}, `${duration(ms)}, ${run.state}, due ${run.due_at}`));
    figure.append(bar);
  });
  return element(
    "div",
    {},
    element("div", { class: "card-head" }, element("h3", {}, title), element("span", { class: "soft" }, summary)),
    element(
      "div",
      { class: "plot" },
      element("div", { class: "plot-scale", "aria-hidden": "true" }, element("span", {}, duration(max)), element("span", {}, "0")),
      figure,
      element("div", { class: "plot-ends", "aria-hidden": "true" }, element("span", {}, "older"), element("span", {}, "newest")),
    ),
  );
}

function percentile(sorted, part) {
  return sorted[Math.min(Math.ceil(sorted.length * part), sorted.length) - 1] ?? 0;
}
