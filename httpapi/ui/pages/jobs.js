// The Jobs page: a searchable list with each job's next run and recent outcomes.

import { element } from "../lib/dom.js";
import { read } from "../lib/api.js";
import { everySecond, coalesce } from "../lib/clock.js";
import { JobRows } from "../jobs/job_rows.js";
import { liveRuns } from "../lib/live.js";
import { withPrefix } from "../lib/urls.js";
import { empty, failed, loading, staleNotice } from "../components/view.js";
import { count, refreshCountdowns } from "../lib/format.js";

const PAGE = 50;
const DEBOUNCE_MS = 250;
const NEW_JOBS_MS = 3000;

export function showJobs(page) {
  page.title("Jobs");
  const rows = new JobRows(page.signal);
  const controls = controlsOf(page.query);
  const list = element("div", { class: "place" });
  const total = element("p", { class: "soft", role: "status" });
  const more = element("button", { type: "button", hidden: true }, "Show more jobs");
  let cursor = null;
  let latestRequest = 0;

  const filters = () => ({ q: controls.search.value.trim(), state: controls.state.value, sort: controls.sort.value });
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

  const changed = () => {
    const kept = Object.entries(filters()).filter(([, value]) => value);
    history.replaceState(null, "", withPrefix(kept.length ? `/ui?${new URLSearchParams(kept)}` : "/ui"));
    load();
  };
  controls.search.addEventListener("input", coalesce(changed, DEBOUNCE_MS, page.signal));
  controls.state.addEventListener("change", changed);
  controls.sort.addEventListener("change", changed);
  more.addEventListener("click", () => load({ append: true }));

  page.show(
    element("div", { class: "head" }, page.heading, element("a", { class: "button primary", href: "/ui/new" }, "New job")),
    element("search", { class: "filters" }, controls.labelled, total),
    list,
    more,
  );
  if (page.query.has("find")) controls.search.focus();
  const newJobs = coalesce(() => cursor === null && !filtered() && load(), NEW_JOBS_MS, page.signal);
  liveRuns({ signal: page.signal, onRun: (run) => rows.runChanged(run.job_id) || newJobs(), onGap: () => load() });
  everySecond(() => refreshCountdowns(list), page.signal);
  load();
}

function controlsOf(query) {
  const search = element("input", { type: "search", id: "search", placeholder: "Search by name   /", autocomplete: "off", spellcheck: "false", value: query.get("q") ?? "" });
  const state = choice("state", [["", "Any state"], ["active", "Active"], ["paused", "Paused"], ["quarantined", "Quarantined"]], query.get("state"));
  const sort = choice("sort", [["", "Oldest first"], ["name", "By name"], ["-name", "By name, Z to A"], ["next_run_at", "By next run"]], query.get("sort"));
  const labelled = [
    ["search", "Search jobs", search],
    ["state", "State", state],
    ["sort", "Sort by", sort],
  ].map(([id, label, control]) => element("div", { class: `filter filter-${id}` }, element("label", { for: id, class: "sr-only" }, label), control));
  return { search, state, sort, labelled };
}

function choice(id, options, selected) {
  const known = options.some(([value]) => value === selected) ? selected : "";
  return element("select", { id }, options.map(([value, label]) => element("option", { value, selected: value === known }, label)));
}

function emptyList(filtered) {
  if (filtered) return empty("No matching jobs.", element("a", { href: "/ui" }, "Show all jobs"));
  return empty(
    "There are no jobs yet.",
    element("a", { href: "/ui/new", class: "button primary" }, "Create a job"),
    element("p", {}, "or: ", element("code", {}, "horae job create --name hello --schedule '@every 5s' --noop")),
  );
}
