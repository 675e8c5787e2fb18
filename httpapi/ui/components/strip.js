// A job's recent outcomes, oldest first, as a small chart with a summary for screen readers.

import { svg } from "../lib/dom.js";
import { count, formatTime } from "../lib/format.js";
import { RUN_STATES, toneOf } from "./states.js";

export const STRIP_RUNS = 20;
const STEP = 7;
const HEIGHT = 20;
const HEIGHTS = { succeeded: 20, dead: 20, cancelled: 8, skipped: 4, running: 14, retrying: 14, claimed: 8, queued: 8, scheduled: 4 };

/** Draw the chart. `runs` is in API order, newest first. */
export function strip(runs) {
  const shown = runs.filter((run) => run.state !== "scheduled" && run.state !== "claimed").slice(0, STRIP_RUNS).reverse();
  const figure = svg("svg", {
    class: "strip",
    role: "img",
    "aria-label": summary(shown),
    width: STRIP_RUNS * STEP,
    height: HEIGHT,
    viewBox: `0 0 ${STRIP_RUNS * STEP} ${HEIGHT}`,
  });
  for (let slot = 0; slot < STRIP_RUNS; slot += 1) {
    const run = shown[slot - (STRIP_RUNS - shown.length)];
    figure.append(run ? bar(run, slot * STEP) : svg("rect", { x: slot * STEP, y: HEIGHT - 2, width: 5, height: 2, class: "strip-none" }));
  }
  return figure;
}

function bar(run, x) {
  const height = HEIGHTS[run.state] ?? HEIGHT;
  const title = svg("title", {}, `${run.state}${run.reason ? ` (${run.reason})` : ""}, due ${formatTime(run.due_at)}`);
  const parts = [svg("rect", { x, y: HEIGHT - height, width: 5, height, rx: 1, class: `fill-${toneOf(run.state)}` })];
  if (run.state === "dead") parts.push(svg("rect", { x: x - 0.5, y: 8, width: 6, height: 3, class: "strip-gap" }));
  return svg("g", {}, title, ...parts);
}

function summary(runs) {
  if (runs.length === 0) return "No runs yet";
  const counts = RUN_STATES.map((state) => [state, runs.filter((run) => run.state === state).length]).filter(([, number]) => number > 0);
  return `Last ${count(runs.length, "run")}: ${counts.map(([state, number]) => `${number} ${state}`).join(", ")}; latest: ${runs.at(-1).state}`;
}
