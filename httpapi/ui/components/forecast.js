// The load forecast (GET /v1/forecast), which the Overview and Upcoming pages show.

import { element } from "../lib/dom.js";
import { count, formatTime } from "../lib/format.js";
import { pageUrl } from "../lib/urls.js";
import { chart } from "./chart.js";

export const MINUTE_MS = 60000;

/** Return the URL of the jobs that start in the minute at `time`. */
export function minuteUrl(time, team) {
  return pageUrl("/ui/upcoming", { team, from: new Date(time).toISOString().replace(".000", ""), within: "1m" });
}

/** Format a time without the date and the seconds. */
export function clockTime(time) {
  return formatTime(time).slice(-8, -3);
}

/** Create a chart of the starts per minute. `onPick(time)` is called for a clicked minute. Returns {root, update}.
 * `update(forecast, {first, minutes, marked})` draws that part of the forecast. */
export function forecastChart({ title, signal, height, onPick }) {
  let shown = { times: [], runs: [] };
  // A bar of a day's chart is narrower than the pointer, so a click means the highest bar near it.
  const pick = (index) => {
    const reach = Math.floor(shown.runs.length / 200);
    const from = Math.max(index - reach, 0);
    const near = shown.runs.slice(from, index + reach + 1);
    onPick(shown.times[from + near.indexOf(Math.max(...near))]);
  };
  const view = chart({ title, kind: "bars", series: [{ label: "starts", tone: "busy" }], signal, height, onPick: pick });
  const note = element("span", { class: "soft" });
  view.root.lastChild.append(note);

  function update(forecast, { first = 0, minutes = forecast.runs.length, marked = null } = {}) {
    const runs = forecast.runs.slice(first, first + minutes);
    const times = runs.map((_, index) => Date.parse(forecast.start_at) + (first + index) * MINUTE_MS);
    const [total, peak] = [runs.reduce((sum, value) => sum + value, 0), Math.max(...runs)];
    const summary = total ? `${count(total, "start")}, at most ${peak} a minute, at ${clockTime(times[runs.indexOf(peak)])}` : "no starts";
    shown = { times, runs };
    const sample = `, estimated from a sample of ${count(forecast.jobs_examined, "job")}`;
    note.textContent = `One bar per minute${forecast.is_estimate ? sample : ""}`;
    view.update({ times, values: [runs], totals: [total], summary, stepMs: MINUTE_MS, marked });
  }

  return { root: view.root, update };
}
