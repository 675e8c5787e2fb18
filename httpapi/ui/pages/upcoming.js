// The Upcoming page: a chart of the starts per minute, and the jobs that start in a range of time.

import { element, keepFocus } from "../lib/dom.js";
import { jobUrl, runUrl } from "../lib/urls.js";
import { read, readLocal } from "../lib/api.js";
import { now } from "../lib/clock.js";
import { count, countdown, formatTime, timeElement } from "../lib/format.js";
import { showPolled } from "../lib/polling.js";
import { MINUTE_MS, forecastChart } from "../components/forecast.js";
import { badge } from "../components/states.js";
import { row, table } from "../components/table.js";
import { teamFilterBar } from "../components/team_filter.js";
import { empty, failure, staleNotice } from "../components/view.js";

const POLL_MS = 30000;
const PAGE = 500;
const STARTS_MAX = 3000;
const JOBS_PER_PAGE = 50;
const RANGES = [["", "1 hour", 60], ["1m", "1 minute", 1], ["15m", "15 minutes", 15], ["6h", "6 hours", 360], ["24h", "24 hours", 1440]];
const FILTERS = [
  { name: "within", label: "Range", type: "select", options: RANGES },
  { name: "from", label: "From", type: "time" },
];
const COLUMNS = [
  { title: "Job", class: "column-name column-plain column-wide" },
  { title: "Team" },
  { title: "Starts", class: "column-number" },
  { title: "First start", class: "column-time column-plain column-wide" },
];

export function showUpcoming(page) {
  page.title("Upcoming");
  const filters = teamFilterBar(page, FILTERS, () => content.reload());
  const onPick = (at) => filters.set({ from: new Date(at).toISOString(), within: "1m" });
  const load = forecastChart({ title: "Starts per minute", signal: page.signal, height: 160, onPick });
  const list = element("section", { "aria-label": "Jobs" });
  let shownMax = JOBS_PER_PAGE;

  async function fetchData(signal) {
    const query = filters.values();
    const from = Date.parse(query.from) || now();
    const to = from + RANGES.find(([value]) => value === (query.within ?? ""))[2] * MINUTE_MS;
    const forecast = readLocal("/v1/forecast", { query: { team: query.team }, signal });
    const [{ body }, found] = await Promise.all([forecast, readStarts(query, signal)]);
    return { forecast: body, from, to, isMarked: Boolean(query.from || query.within === "1m" || query.within === "15m"), ...found };
  }

  function draw(result) {
    const { forecast, from, to, isMarked } = result;
    const [first, last] = [from, to].map((time) => Math.floor((time - Date.parse(forecast.start_at)) / MINUTE_MS));
    const minutes = Math.max(last - first, 60);
    const start = Math.min(Math.max(first - Math.floor((minutes - (last - first)) / 2), 0), forecast.runs.length - minutes);
    load.update(forecast, { first: start, minutes, marked: isMarked ? [from, to] : null });
    load.root.hidden = first >= forecast.runs.length;
    const showMore = () => {
      shownMax += JOBS_PER_PAGE;
      draw(result);
    };
    keepFocus(list, () => list.replaceChildren(...listOf(result, shownMax, showMore).filter(Boolean)));
    return [staleNotice(result.staleSeconds), load.root, list].filter(Boolean);
  }

  const content = showPolled(page, { subject: "upcoming runs", intervalMs: POLL_MS, fetchData, draw, intro: filters.root });
}

/** Load the starts in time order. If too many jobs are due to list them, return the `problem`, so that the chart still shows. */
async function readStarts(query, signal) {
  const found = { starts: [], staleSeconds: 0, cursor: null, problem: null };
  try {
    do {
      const pageQuery = { ...query, limit: PAGE, cursor: found.cursor };
      const { body, staleSeconds } = await (found.staleSeconds === 0 ? read : readLocal)("/v1/upcoming", { query: pageQuery, signal });
      found.starts.push(...body.items);
      Object.assign(found, { cursor: body.next_cursor, staleSeconds });
    } while (found.cursor !== null && found.starts.length < STARTS_MAX);
  } catch (problem) {
    if (problem.status !== 422) throw problem;
    if (found.starts.length === 0) found.problem = problem;
  }
  return found;
}

function listOf({ starts, from, to, cursor, problem }, shownMax, showMore) {
  if (problem) return [failure(problem)];
  if (starts.length === 0) {
    const later = element("a", { href: "/ui/jobs?sort=next_run_at" }, "See the jobs by their next run");
    return [empty(`No runs start from ${formatTime(from)} to ${formatTime(to)}.`, later)];
  }
  const jobs = [...Map.groupBy(starts, (start) => start.job_id).values()];
  const jobsTable = table("Jobs that start in this range", COLUMNS, "dense");
  jobsTable.body.append(...jobs.slice(0, shownMax).map(jobRow));
  const until = formatTime(cursor === null ? to : starts.at(-1).at);
  return [
    element("h2", {}, `${cursor === null ? "" : "The first "}${count(starts.length, "start")} of ${count(jobs.length, "job")}`),
    element("p", { class: "soft" }, `From ${formatTime(from)} to ${until}.`, cursor === null ? "" : " For later starts, click a bar."),
    jobsTable.root,
    jobs.length > shownMax ? element("button", { type: "button", "data-key": "more", on: { click: showMore } }, "Show more jobs") : null,
  ];
}

function jobRow(starts) {
  const [first] = starts;
  const name = element("a", { href: jobUrl(first.job_id), class: "job-name", "data-key": first.job_id }, first.name);
  const retry = first.state === "retrying" ? badge("retrying", `attempt ${first.attempt}`) : null;
  const time = first.run_id === null ? timeElement(first.at) : element("a", { href: runUrl(first.run_id) }, timeElement(first.at));
  return row(COLUMNS, [[name, retry], first.team, String(starts.length), [time, element("span", { class: "soft" }, countdown(first.at))]]);
}
