// The Upcoming page: the next hour's runs, as a timeline with one lane per job and as a list.

import { element, svg } from "../lib/dom.js";
import { jobUrl, runUrl } from "../lib/urls.js";
import { read } from "../lib/api.js";
import { everySecond, now } from "../lib/clock.js";
import { showPolled } from "../lib/polling.js";
import { badge } from "../components/states.js";
import { row, table } from "../components/table.js";
import { empty, staleNotice } from "../components/view.js";
import { count, countdown, formatTime, refreshCountdowns, timeElement } from "../lib/format.js";

const WITHIN_MS = 3600000;
const POLL_MS = 60000;
const PAGE = 500;
const STARTS_MAX = 2000;
const LANES_MAX = 40;
const LIST_MAX = 20;
const TICKS_APART_MAX = 120; // More ticks than this are drawn as one band.
const COLUMNS = [
  { title: "Starts", class: "column-next" },
  { title: "Due", class: "column-time column-plain" },
  { title: "Job", class: "column-name column-plain column-wide" },
];

export function showUpcoming(page) {
  page.title("Upcoming");
  const intro = element("p", { class: "soft" }, "Runs that start in the next hour, by job.");
  const content = showPolled(page, { subject: "upcoming runs", intervalMs: POLL_MS, fetchData: upcoming, draw: render, intro });
  everySecond(() => refreshCountdowns(content), page.signal);
}

/** Load the starts of the next hour, both in time order and grouped by job. */
async function upcoming(signal) {
  const from = now();
  const until = from + WITHIN_MS;
  const starts = [];
  let cursor = null;
  let stale = 0;
  do {
    const { body, staleSeconds } = await read("/v1/upcoming", { query: { within: "1h", limit: PAGE, cursor }, signal });
    starts.push(...body.items);
    cursor = body.next_cursor;
    stale = staleSeconds;
  } while (cursor !== null && starts.length < STARTS_MAX);
  const lanes = new Map();
  for (const start of starts) {
    if (!lanes.has(start.job_id)) lanes.set(start.job_id, { job: start, ticks: [] });
    lanes.get(start.job_id).ticks.push(start.at);
  }
  return { starts, lanes: [...lanes.values()], from, until, isTruncated: cursor !== null, staleSeconds: stale };
}

function render({ starts, lanes, from, until, isTruncated, staleSeconds }) {
  const stale = staleNotice(staleSeconds);
  if (lanes.length === 0) return [stale, empty("No runs start in the next hour.", element("a", { href: "/ui/new" }, "Create a job"), " or see ", element("a", { href: "/ui/jobs?sort=next_run_at" }, "later runs"), ".")].filter(Boolean);
  const hours = [0, 15, 30, 45, 60].map((minutes) => element("span", {}, minutes === 0 ? "now" : `${minutes} min`));
  const figure = element(
    "div",
    { class: "lanes" },
    element("div", { class: "lane", "aria-hidden": "true" }, element("span", { class: "lane-head" }), element("div", { class: "lane-axis" }, hours)),
    lanes.slice(0, LANES_MAX).map((lane) => laneOf(lane, from, until)),
  );
  return [
    stale,
    element("section", { "aria-label": "Timeline" }, figure),
    isTruncated ? element("p", { class: "notice" }, `Only the first ${count(starts.length, "start")} are shown, until ${formatTime(starts.at(-1).at)}.`) : null,
    lanes.length > LANES_MAX ? element("p", { class: "soft" }, `The first ${LANES_MAX} of ${count(lanes.length, "job")} are shown.`) : null,
    list(starts),
  ].filter(Boolean);
}

function laneOf({ job, ticks }, from, until) {
  const place = (iso) => Math.max(((Date.parse(iso) - from) / (until - from)) * 1000, 2);
  const figure = svg("svg", { class: "lane-figure", role: "img", viewBox: "0 0 1000 24", preserveAspectRatio: "none", "aria-label": `${count(ticks.length, "start")} of ${job.name}` });
  for (const quarter of [250, 500, 750]) figure.append(svg("line", { class: "lane-grid", x1: quarter, x2: quarter, y1: 0, y2: 24 }));
  if (ticks.length > TICKS_APART_MAX) figure.append(svg("rect", { class: "lane-many", x: place(ticks[0]), y: 4, width: place(ticks.at(-1)) - place(ticks[0]), height: 16 }));
  else for (const tick of ticks) figure.append(svg("line", { class: "lane-tick", x1: place(tick), x2: place(tick), y1: 4, y2: 20 }));
  return element(
    "div",
    { class: "lane" },
    element("div", { class: "lane-name" }, element("a", { href: jobUrl(job.job_id) }, job.name), " ", element("span", { class: "soft" }, count(ticks.length, "start"))),
    figure,
  );
}

function list(starts) {
  const shown = starts.slice(0, LIST_MAX);
  const startsTable = table("Next starts", COLUMNS, "dense");
  startsTable.body.append(
    ...shown.map((start) => {
      const due = start.run_id === null ? timeElement(start.due_at) : element("a", { href: runUrl(start.run_id) }, timeElement(start.due_at));
      const name = element("a", { href: jobUrl(start.job_id), class: "job-name" }, start.name);
      const retry = start.state === "retrying" ? badge("retrying", `attempt ${start.attempt}`) : null;
      return row(COLUMNS, [countdown(start.at), due, [name, retry]]);
    }),
  );
  return element("section", { "aria-label": "Next starts" }, element("h2", {}, `Next ${count(shown.length, "start")}`), startsTable.root);
}
