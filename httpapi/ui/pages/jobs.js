// The Jobs page: a filtered list with each job's health, next run and recent outcomes, and bulk actions.

import { element, keepFocus } from "../lib/dom.js";
import { LIST_LIMIT_MAX, readItems } from "../lib/api.js";
import { everySecond } from "../lib/clock.js";
import { count } from "../lib/format.js";
import { may } from "../lib/identity.js";
import { filterBar } from "../components/filters.js";
import { suggestTeamsAndLabels } from "../components/team_filter.js";
import { asOf, empty, failed, loading, staleNotice } from "../components/view.js";
import { JobRows } from "../jobs/job_rows.js";
import { Selection } from "../jobs/selection.js";

const PAGE = 50;
const REQUESTS_PER_PAGE_MAX = 10; // The API returns a short page when it has scanned many jobs without enough matches.
const POLL_MS = 3000; // Poll, because health and pauses have no events, and a large cluster has too many run events.
const POLL_COST_FACTOR = 20; // A list that is slow to load is refreshed less often.

const choice = (name, label, options) => ({ name, label, type: "select", options: Object.entries(options) });
const FILTERS = [
  choice("finished", "Show", { "": "Scheduled jobs", true: "Finished jobs", any: "All jobs", calls: "Calls of tasks" }),
  { name: "q", label: "Search jobs", type: "search", placeholder: "Search by name   /" },
  choice("health", "Health", {
    "": "Any health",
    "failing,late,quarantined": "Needs attention",
    failing: "Failing",
    late: "Late",
    quarantined: "Quarantined",
    new: "No success yet",
    healthy: "Healthy",
  }),
  choice("state", "State", { "": "Any state", active: "Active", paused: "Paused" }), // A paused job's health can be failing.
  { name: "team", label: "Team" },
  { name: "label", label: "Labels", multiple: true },
  choice("sort", "Sort by", { "": "Oldest first", name: "By name", "-name": "By name, Z to A", next_run_at: "By next run" }),
];
/** The API's other filters. Each is shown only if the URL has it. */
const RARE_FILTERS = ["name", "prefix", "target", "source", "calendar"].map((name) => ({ name, label: `${name}:`, placeholder: "", hasCaption: true }));

export function showJobs(page) {
  page.title("Jobs");
  const filters = filterBar(page, [...FILTERS, ...RARE_FILTERS.filter(({ name }) => page.query.has(name))], restart);
  const query = () => {
    const { finished = "false", ...others } = filters.values();
    if (finished === "calls") return { calls: true, ...others };
    if (finished === "any") return others;
    const selectsCalls = others.q || others.name || others.prefix || others.health || others.label || others.target;
    return selectsCalls ? { finished, ...others } : { finished, calls: false, ...others };
  };
  const selection = new Selection({ query, changed: () => load(), signal: page.signal });
  const rows = new JobRows({ filters, selection, signal: page.signal });
  const list = element("div", { class: "place" }, loading("jobs"));
  const notice = element("div", { hidden: true });
  const updated = element("span");
  const clear = element("button", { type: "button", class: "quiet", hidden: true, on: { click: filters.clear } }, "Clear filters");
  const more = element("button", { type: "button", hidden: true, on: { click: showMore } });
  let result = noJobs();
  let previousHealth = filters.values().health;
  let pages = 1;
  let loader = new AbortController();
  let refreshAt = Infinity;

  function restart({ health, finished }) {
    const isNewHealth = health !== undefined && health !== previousHealth;
    previousHealth = health;
    // A one-off job that has failed is finished, and still needs attention.
    if (isNewHealth && finished === undefined) return filters.set({ finished: "any" });
    pages = 1;
    selection.reset(); // Never act on jobs that the user no longer sees.
    more.hidden = true;
    list.ariaBusy = "true";
    load();
  }

  function showMore() {
    pages += 1;
    load({ from: result });
  }

  /** Load the list again, or continue the result `from`. */
  async function load({ from = noJobs() } = {}) {
    loader.abort();
    loader = new AbortController();
    const [signal, startedAt] = [AbortSignal.any([page.signal, loader.signal]), performance.now()];
    refreshAt = Infinity;
    clear.hidden = Object.keys(filters.values()).every((name) => name === "sort");
    try {
      result = await readJobs(query(), pages, from, signal, showProgress);
      draw();
    } catch (problem) {
      if (signal.aborted) return;
      if (list.ariaBusy) list.replaceChildren(); // The rows belong to the previous filter.
      failed(list, problem, () => load());
      list.ariaBusy = null;
      if (problem.status >= 400 && problem.status < 500 && problem.status !== 429) return;
    }
    refreshAt = performance.now() + POLL_MS + (performance.now() - startedAt) * POLL_COST_FACTOR;
  }

  /** Show how far a new search has come. A refresh keeps the previous result on the screen instead. */
  function showProgress(scanned) {
    if (list.ariaBusy || !result.requests) list.replaceChildren(empty("Searching…", `${count(scanned, "job")} did not match.`));
  }

  function draw() {
    const [jobs, hasMore] = [[...result.jobs.values()], result.cursor !== null];
    selection.show(jobs, hasMore);
    keepFocus(list, () => rows.show(jobs));
    const content = jobs.length ? [selection.root, rows.root] : [emptyList(!clear.hidden, filters)];
    const isShown = list.firstChild === content[0] || (!jobs.length && list.textContent === content[0].textContent);
    if (!isShown) list.replaceChildren(...content);
    list.ariaBusy = null;
    notice.replaceChildren(staleNotice(result.staleSeconds) ?? "");
    notice.hidden = result.staleSeconds === 0;
    more.hidden = !hasMore;
    more.textContent = jobs.length < pages * PAGE ? "Continue the search" : "Show more jobs";
    updated.replaceChildren(asOf());
  }

  const create = may("editor") && element("a", { class: "button primary", href: "/ui/new" }, "New job");
  filters.root.append(clear);
  suggestTeamsAndLabels(filters, page.signal);
  page.show(element("div", { class: "head" }, page.heading, updated, create), filters.root, notice, list, more);
  everySecond(() => {
    if (performance.now() >= refreshAt && !document.querySelector("dialog[open]")) load();
  }, page.signal);
  load();
}

function noJobs() {
  return { jobs: new Map(), cursor: undefined, requests: 0, staleSeconds: 0 };
}

/** Continue the result `from` until it fills `pages` pages, the list ends, or the allowed requests are used up.
 * Requests count only once there is a job to show. */
async function readJobs(query, pages, from, signal, onProgress) {
  let { cursor, requests, staleSeconds } = from;
  const jobs = new Map(from.jobs);
  while (cursor !== null && jobs.size < pages * PAGE && requests < pages * REQUESTS_PER_PAGE_MAX) {
    const limit = Math.min(pages * PAGE - jobs.size, LIST_LIMIT_MAX);
    const response = await readItems("/v1/jobs", { query: { ...query, limit, cursor }, signal }, jobs.size ? () => false : onProgress);
    for (const job of response.body.items) jobs.set(job.job_id, job);
    [cursor, staleSeconds, requests] = [response.body.next_cursor, response.staleSeconds, requests + 1];
  }
  signal.throwIfAborted();
  return { jobs, cursor, requests, staleSeconds };
}

function emptyList(isFiltered, filters) {
  const widen = !filters.values().finished && element("button", { type: "button", on: { click: () => filters.set({ finished: "any" }) } }, "Include finished jobs");
  if (isFiltered) return empty("No matching jobs.", widen, element("a", { href: "/ui/jobs?finished=any" }, "Show all jobs"));
  if (!may("editor")) return empty("No jobs are scheduled.", widen);
  return empty(
    "No jobs are scheduled.",
    element("a", { href: "/ui/new", class: "button primary" }, "Create a job"),
    element("p", {}, "or: ", element("code", {}, "horae job create --name hello --schedule '@every 5s' --noop")),
    widen,
  );
}
