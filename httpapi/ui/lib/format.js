// Formatting of times, durations and counts.

import { element } from "./dom.js";
import { now } from "./clock.js";
import { displayZone, offsetText, toLocalTime } from "./timezone.js";

const UNITS = [
  ["d", 86400000],
  ["h", 3600000],
  ["min", 60000],
  ["s", 1000],
];

/** Format a duration, such as "340 ms", "1.2 s", "4 min 10 s" or "3 d 4 h". */
export function duration(ms) {
  const size = Math.abs(ms);
  if (size < 1000) return `${Math.round(size)} ms`;
  if (size < 10000) return `${(size / 1000).toFixed(1)} s`;
  return wholeDuration(size);
}

/** Format a duration in whole seconds, for countdowns. */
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

export function formatCountdown(ms) {
  if (ms > 500) return `in ${wholeDuration(ms)}`;
  return ms > -5500 ? "now" : `due ${wholeDuration(ms)} ago`;
}

const formats = new Map();

function formatIn(zone) {
  if (!formats.has(zone)) {
    const options = { year: "numeric", month: "short", day: "2-digit", hour: "2-digit", minute: "2-digit", second: "2-digit" };
    formats.set(zone, new Intl.DateTimeFormat("en-GB", { ...options, hourCycle: "h23", timeZone: zone }));
  }
  return formats.get(zone);
}

/** Format a time (RFC 3339 or milliseconds) in the display zone, as "30 Nov 2026, 02:00:00". */
export function formatTime(time) {
  return formatIn(displayZone()).format(new Date(time));
}

const RFC_3339 = /\b\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?(Z|[+-]\d\d:\d\d)/g;

/** Convert the RFC 3339 times in a message from the server to the display zone. */
export function localizeTimes(text) {
  return text.replace(RFC_3339, (time) => (Number.isNaN(Date.parse(time)) ? time : formatTime(time)));
}

/** Create a <time> element in the display zone. Its tooltip has the offset, which tells apart a repeated hour. */
export function timeElement(iso, { missing = "–" } = {}) {
  if (!iso) return element("span", { class: "soft" }, missing);
  return element("time", { datetime: iso, title: `${toLocalTime(iso)}${offsetText(iso)}` }, formatTime(iso));
}

/** The classes of the <time> elements that follow the clock, with their text for a distance from now. */
const TICKING = { countdown: formatCountdown, elapsed: (ms) => wholeDuration(Math.min(ms, 0)) };

function ticking(kind, iso) {
  if (!iso) return element("span", { class: "soft" }, "–");
  return element("time", { datetime: iso, title: formatTime(iso), class: kind }, TICKING[kind](Date.parse(iso) - now()));
}

/** Create a <time> element that counts down. */
export function countdown(iso) {
  return ticking("countdown", iso);
}

/** Render the duration of an attempt, or of a run's last attempt. It counts up while that is running. */
export function durationElement(run) {
  if ((run.state ?? run.outcome) === "running") return ticking("elapsed", run.started_at);
  return durationOf(run) === null ? "–" : duration(durationOf(run));
}

/** Update every countdown and elapsed time in the document. */
export function refreshTickingTimes() {
  for (const node of document.querySelectorAll("time.countdown, time.elapsed")) {
    const text = TICKING[node.className](Date.parse(node.dateTime) - now());
    if (node.textContent !== text) node.textContent = text;
  }
}

export function count(number, one, many = `${one}s`) {
  return `${number.toLocaleString("en-GB")} ${number === 1 ? one : many}`;
}

/** Render a job's schedule, one expression per line. */
export function scheduleLines(job) {
  const lines = job.schedule === null ? [job.run_at === null ? "once" : `once, ${formatTime(job.run_at)}`] : [job.schedule].flat();
  return lines.map((line) => element("code", { class: "below" }, line));
}

/** Format a program and its arguments with shell quoting, using the kind of quotes that needs the fewest escapes. */
export function commandLine(argv) {
  const quoted = (word) => {
    if (/^[\w@%+=:,./-]+$/.test(word)) return word;
    if (!word.includes("'")) return `'${word}'`;
    // Within double quotes, a backslash is special only before these characters and at the end.
    return word.includes("!") ? `'${word.replaceAll("'", "'\\''")}'` : `"${word.replace(/["$`]|\\(?=["$`\\\n]|$)/g, "\\$&")}"`;
  };
  return argv.map(quoted).join(" ");
}

/** Split a command into its command line and the script of several lines that it ends with, as in `sh -c SCRIPT`, or null. */
export function splitScript(argv) {
  const hasScript = argv.length > 1 && argv.at(-1).includes("\n");
  return hasScript ? [commandLine(argv.slice(0, -1)), argv.at(-1).replace(/^\n+|\n+$/g, "")] : [commandLine(argv), null];
}

/** Return the start delay of a run's first sent attempt since any redrive, in milliseconds, or null if it is unknown. */
export function startDelayOf(run) {
  const current = run.attempts.filter((attempt) => !attempt.finished_at || attempt.finished_at >= run.release_at);
  const sent = current.filter((attempt) => attempt.outcome !== "unreachable");
  const startedAt = (sent.find((attempt) => attempt.outcome !== "lost" || attempt.started_at) ?? run).started_at;
  return startedAt === null ? null : Math.max(Date.parse(startedAt) - Date.parse(run.release_at), 0);
}

/** Return the duration of an attempt, or of a run's last attempt, in milliseconds, or null if it is unknown. */
export function durationOf(run) {
  return run.started_at === null || run.finished_at === null ? null : Date.parse(run.finished_at) - Date.parse(run.started_at);
}
