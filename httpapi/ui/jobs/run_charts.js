// Charts of the start delay and the duration of a job's runs.

import { element } from "../lib/dom.js";
import { count, duration, durationOf, startDelayOf } from "../lib/format.js";
import { chart } from "../components/chart.js";

const SERIES = [
  { label: "succeeded", tone: "good", states: ["succeeded"] },
  { label: "failed", tone: "bad", states: ["dead", "retrying"] },
  { label: "other", tone: "calm", states: [] },
];

/** Create the charts. Returns {root, update}; `update` takes runs, newest first. */
export function runCharts(signal) {
  const charts = [runChart("Start delay", startDelayOf, signal), runChart("Duration", durationOf, signal)];
  const root = element("div", { class: "cards", hidden: true }, charts.map((each) => each.root));
  const update = (runs) => {
    charts.forEach((each) => each.update(runs));
    root.hidden = charts.every((each) => each.root.hidden);
  };
  return { root, update };
}

function runChart(title, valueOf, signal) {
  const view = chart({ title, kind: "points", series: SERIES, signal, formatDuration: duration, height: 120 });
  const caption = element("span", { class: "soft" });
  view.root.lastChild.append(caption);

  function update(runs) {
    const shown = runs.filter((run) => valueOf(run) !== null);
    view.root.hidden = shown.length === 0;
    if (shown.length === 0) return;
    // A backfill's runs are due long before they start.
    shown.sort((a, b) => timeOf(a) - timeOf(b));
    const sorted = shown.map(valueOf).sort((a, b) => a - b);
    const percentile = (part) => duration(sorted[Math.ceil(sorted.length * part) - 1]);
    const seriesOf = (run) => SERIES.find(({ states }) => states.includes(run.state)) ?? SERIES.at(-1);
    const values = SERIES.map((series) => shown.map((run) => (seriesOf(run) === series ? valueOf(run) : null)));
    caption.textContent = `median ${percentile(0.5)}, p95 ${percentile(0.95)}, max ${percentile(1)}`;
    view.update({ times: shown.map(timeOf), values, summary: `${count(shown.length, "run")}, ${caption.textContent}` });
  }

  return { root: view.root, update };
}

function timeOf(run) {
  return Date.parse(run.started_at ?? run.release_at);
}
