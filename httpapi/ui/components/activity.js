// Charts of the overview's time series: run results, start delay and queue depth.

import { element } from "../lib/dom.js";
import { duration } from "../lib/format.js";
import { pageUrl } from "../lib/urls.js";
import { chart } from "./chart.js";

const INTERVALS_MIN = 10;
const RESULTS = { succeeded: "good", dead: "bad", retried: "warn", skipped: "calm", cancelled: "muted" };

/** Create the charts. `team()` is the team to link to. Returns {root, update}; `update` takes an overview. */
export function activityCharts(page, team) {
  let overview = null;
  const runsUrl = (query) => pageUrl("/ui/runs", { team: team(), ...query });
  const showRuns = (index) => {
    const from = overview.intervals[index].start_at;
    page.go(runsUrl({ from, to: new Date(Date.parse(from) + overview.step_s * 1000).toISOString() }));
  };
  const common = { signal: page.signal, onPick: showRuns };
  const results = chart({
    ...common,
    title: "Runs per minute",
    kind: "bars",
    series: Object.entries(RESULTS).map(([state, tone]) => {
      const urlOf = () => runsUrl({ ...(state === "retried" ? { retried: true } : { state }), from: overview.total.start_at });
      return { label: state, tone, urlOf, isRare: state !== "succeeded" && state !== "dead" };
    }),
  });
  const percentiles = [{ label: "p50", tone: "busy" }, { label: "p99", tone: "warn" }];
  const delay = chart({ ...common, title: "Start delay", kind: "lines", series: percentiles, formatDuration: duration });
  const waiting = [{ label: "most runs waiting for a node", tone: "busy", urlOf: () => runsUrl({ state: "queued" }) }];
  const queue = chart({ ...common, title: "Queue depth", kind: "lines", series: waiting });

  function update(latest) {
    overview = { ...latest, intervals: withoutEmptyStart(latest.intervals) };
    const { intervals, total, step_s: stepS } = overview;
    const times = intervals.map((interval) => Date.parse(interval.start_at));
    const draw = (view, names, measured, describe) => {
      const values = names.map((name) => intervals.map((interval) => interval[name]));
      const missing = intervals.map((interval) => interval[measured] === null);
      const totals = names.map((name) => total[name]);
      const summary = totals[0] === null ? "no data" : `${describe(totals)} in the last ${stepS === 60 ? "hour" : "24 hours"}`;
      view.update({ times, values, totals, missing, summary, stepMs: stepS * 1000 });
    };
    const states = Object.keys(RESULTS);
    results.root.querySelector("h2").textContent = stepS === 60 ? "Runs per minute" : `Runs per ${stepS / 60} minutes`;
    draw(results, states, "succeeded", (totals) => states.map((state, index) => `${totals[index]} ${state}`).join(", "));
    draw(delay, ["start_delay_p50_ms", "start_delay_p99_ms"], "succeeded", ([p50, p99]) => `p50 ${duration(p50)}, p99 ${duration(p99)}`);
    draw(queue, ["queued_max"], "queued_max", ([most]) => `at most ${most}`);
  }

  return { root: element("div", { class: "cards" }, results.root, delay.root, queue.root), update };
}

/** Drop the intervals before the first data, so that the charts of a new cluster are not mostly empty. */
function withoutEmptyStart(intervals) {
  const first = intervals.findIndex((interval) => interval.succeeded !== null || interval.queued_max !== null);
  return intervals.slice(Math.max(Math.min(first, intervals.length - INTERVALS_MIN), 0));
}
