// The Jobs page: a searchable list with each job's next run and recent outcomes.

import { element } from "../lib/dom.js";
import { read } from "../lib/api.js";
import { everySecond, coalesce } from "../lib/clock.js";
import { JobRows } from "../jobs/job_rows.js";
import { liveRuns } from "../lib/live.js";
import { filterBar } from "../components/filters.js";
import { empty, failed, loading, staleNotice } from "../components/view.js";
import { count, refreshCountdowns } from "../lib/format.js";

const PAGE = 50;
const FILTERS = [
  { name: "q", label: "Search jobs", type: "search", placeholder: "Search by name   /" },
  { name: "health", label: "Health", type: "select", options: [["", "Any health"], ["failing", "Failing"], ["late", "Late"]] },
  { name: "state", label: "State", type: "select", options: [["", "Any state"], ["active", "Active"], ["paused", "Paused"]] },
  { name: "team", label: "Team" },
  { name: "label", label: "Labels", multiple: true },
];
const NEW_JOBS_MS = 3000;

export function showJobs(page) {
  page.title("Jobs");
  const rows = new JobRows(page.signal);
  const controls = filterBar(page, FILTERS, () => load());
  const list = element("div", { class: "place" });
  const total = element("p", { class: "soft", role: "status" });
  const more = element("button", { type: "button", hidden: true }, "Show more jobs");
  let cursor = null;
  let latestRequest = 0;

  const filters = controls.values;
  const filtered = () => Boolean(filters().q || filters().state);

  async function load({ append = false } = {}) {
    const requestId = ++latestRequest;
    if (!rows.size) list.replaceChildren(loading("jobs"));
    try {
      const query = { ...filters(), limit: PAGE, cursor: append ? cursor : null };
      const { body, staleSeconds } = await read("/v1/jobs", { query, signal: page.signal });
      if (requestId !== latestRequest || page.signal.aborted) return;
      rows.show(body.items, { append });
      cursor = body.next_cursor;
      list.replaceChildren(...[staleNotice(staleSeconds), rows.size ? rows.root : cursor === null ? emptyList(filtered()) : empty("No matches yet. Show more jobs to continue the search.")].filter(Boolean));
      more.hidden = cursor === null;
      total.textContent = `${count(rows.size, "job")}${cursor === null ? "" : ", and more"}`;
    } catch (problem) {
      if (requestId === latestRequest && !page.signal.aborted) failed(list, problem, () => load());
    }
  }

  more.addEventListener("click", () => load({ append: true }));

  page.show(
    element("div", { class: "head" }, page.heading, element("a", { class: "button primary", href: "/ui/new" }, "New job")),
    controls.root,
    total,
    list,
    more,
  );
  const newJobs = coalesce(() => cursor === null && !filtered() && load(), NEW_JOBS_MS, page.signal);
  liveRuns({ signal: page.signal, onRun: (run) => rows.runChanged(run.job_id) || newJobs(), onGap: () => load() });
  everySecond(() => refreshCountdowns(list), page.signal);
  load();
}

function emptyList(filtered) {
  if (filtered) return empty("No matching jobs.", element("a", { href: "/ui/jobs" }, "Show all jobs"));
  return empty(
    "There are no jobs yet.",
    element("a", { href: "/ui/new", class: "button primary" }, "Create a job"),
    element("p", {}, "or: ", element("code", {}, "horae job create --name hello --schedule '@every 5s' --noop")),
  );
}
