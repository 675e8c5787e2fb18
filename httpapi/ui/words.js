// Times, durations and counts, in words.

import { element } from "./dom.js";
import { now } from "./clock.js";

const UNITS = [
  ["d", 86400000],
  ["h", 3600000],
  ["min", 60000],
  ["s", 1000],
];

/** 340 ms · 1.2 s · 4 min 10 s · 2 h 5 min · 3 d 4 h */
export function duration(ms) {
  const size = Math.abs(ms);
  if (size < 1000) return `${Math.round(size)} ms`;
  if (size < 10000) return `${(size / 1000).toFixed(1)} s`;
  return wholeDuration(size);
}

/** The same without fractions: for countdowns. */
export function wholeDuration(ms) {
  const size = Math.round(Math.abs(ms) / 1000) * 1000;
  const first = UNITS.findIndex(([, unit]) => size >= unit);
  if (first < 0) return "0 s";
  const [name, unit] = UNITS[first];
  const parts = [`${Math.floor(size / unit)} ${name}`];
  const next = UNITS[first + 1];
  const rest = next ? Math.floor((size % unit) / next[1]) : 0;
  if (rest > 0) parts.push(`${rest} ${next[0]}`);
  return parts.join(" ");
}

export function untilWords(ms) {
  if (ms > 500) return `in ${wholeDuration(ms)}`;
  return ms > -5500 ? "now" : `due ${wholeDuration(ms)} ago`;
}

const formats = new Map();

function formatIn(zone) {
  if (!formats.has(zone)) {
    const wanted = { year: "numeric", month: "short", day: "2-digit", hour: "2-digit", minute: "2-digit", second: "2-digit" };
    let made;
    try {
      made = new Intl.DateTimeFormat("en-GB", { ...wanted, hourCycle: "h23", timeZone: zone });
    } catch {
      made = new Intl.DateTimeFormat("en-GB", { ...wanted, hourCycle: "h23", timeZone: "UTC" });
    }
    formats.set(zone, made);
  }
  return formats.get(zone);
}

/** 30 Nov 2026, 02:00:00 in that zone; absent: the browser's own. */
export function instantWords(iso, zone = undefined) {
  return formatIn(zone).format(new Date(iso));
}

/** A <time> that shows local time, and UTC to who asks for more. */
export function timeElement(iso, { zone, missing = "–" } = {}) {
  if (!iso) return element("span", { class: "soft" }, missing);
  return element("time", { datetime: iso, title: `${iso} (UTC)` }, instantWords(iso, zone));
}

/** A <time> that says how long until then; `refreshCountdowns` keeps it true. */
export function countdown(iso) {
  if (!iso) return element("span", { class: "soft" }, "–");
  const title = `${instantWords(iso)}, ${iso} (UTC)`;
  return element("time", { datetime: iso, title, class: "countdown" }, untilWords(Date.parse(iso) - now()));
}

export function refreshCountdowns(container) {
  for (const node of container.querySelectorAll("time.countdown")) {
    const words = untilWords(Date.parse(node.dateTime) - now());
    if (node.textContent !== words) node.textContent = words;
  }
}

export function count(number, one, many = `${one}s`) {
  return `${number.toLocaleString("en-GB")} ${number === 1 ? one : many}`;
}

/** A job's schedule as it was written, an expression a line. */
export function scheduleLines(job) {
  const lines = job.schedule === null ? [job.run_at === null ? "once" : `once, ${job.run_at}`] : [job.schedule].flat();
  return lines.map((line) => element("code", { class: "below" }, line));
}

/** A program and its arguments as a shell would take them, so that one sees where each ends. */
export function commandLine(argv) {
  return argv.map((word) => (/^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", `'"'"'`)}'`)).join(" ");
}

/** How late a run's first attempt began, in ms; null where that is not known. */
export function latenessOf(run) {
  const began = (run.attempts.find((attempt) => attempt.outcome !== "lost" || attempt.started_at) ?? run).started_at;
  return began === null ? null : Math.max(Date.parse(began) - Date.parse(run.release_at), 0);
}

/** How long a run's last attempt, or this attempt, took in ms; null where that is not known. */
export function durationOf(run) {
  return run.started_at === null || run.finished_at === null ? null : Date.parse(run.finished_at) - Date.parse(run.started_at);
}
