// The Dead runs page: the dead list, grouped by team and cause, with redrive and dismiss. A cause's filter shows its jobs.

import { element, keepFocus } from "../lib/dom.js";
import { jobUrl, pageUrl, runUrl } from "../lib/urls.js";
import { LIST_LIMIT_MAX, read } from "../lib/api.js";
import { coalesce } from "../lib/clock.js";
import { may } from "../lib/identity.js";
import { liveRuns } from "../lib/live.js";
import { count, localizeTimes, timeElement } from "../lib/format.js";
import { confirmBulk } from "../components/dead_actions.js";
import { GroupRuns } from "../components/dead_group_runs.js";
import { withAction } from "../components/dialogs.js";
import { jobField, suggestJobs, teamFilterBar, withJobId } from "../components/team_filter.js";
import { row, table } from "../components/table.js";
import { empty, failed, loading, staleNotice } from "../components/view.js";

const GROUPS_PAGE = 50;
const COALESCE_MS = 2000;
const AIM_MS = 1500;
const COLUMNS = [
  { title: "Jobs", class: "column-name" },
  { title: "Cause", class: "column-name column-cause" },
  { title: "Runs", class: "column-time" },
  { title: "Last failure", class: "column-name column-time" },
  { title: "Actions", hidden: true, class: "column-narrow column-actions" },
];

export function showDead(page) {
  page.title("Dead runs");
  const list = new DeadList(page);
  page.show(
    element("div", { class: "head" }, page.heading, list.actions),
    element("p", { class: "soft" }, "These runs failed permanently. Fix the cause and redrive them, or dismiss them."),
    list.filters.root,
    list.root,
  );
  // Rows must not move while the mouse is about to click one of their buttons. A resting mouse holds nothing up.
  let aimedAt = -AIM_MS;
  list.root.addEventListener("mousemove", (event) => {
    if (event.target.closest("button")) aimedAt = performance.now();
  });
  const reload = coalesce(() => (performance.now() - aimedAt < AIM_MS ? reload() : list.refresh()), COALESCE_MS, page.signal);
  liveRuns({ signal: page.signal, onRun: (run) => run.state === "dead" && reload(), onGap: reload });
}

class DeadList {
  root = element("div", { class: "place" }, loading("dead runs"));
  actions = element("div", { class: "head-side" });
  #total = element("p", { class: "soft", role: "status" });
  #expanded = new Map(); // GroupRuns by group
  #limit = GROUPS_PAGE;
  #latestRequest = 0;
  #pending = 0;
  #response = null;
  #drawn = null;
  #signal;

  constructor(page) {
    this.#signal = page.signal;
    this.filters = teamFilterBar(page, [jobField(page), { name: "cause", label: "Cause" }], () => {
      this.#drawn = null;
      this.root.replaceChildren(loading("dead runs"));
      this.actions.replaceChildren();
      this.#total.textContent = "";
      this.load();
    });
    suggestJobs(this.filters, page.signal);
    this.filters.root.append(this.#total);
    this.load();
  }

  /** Load, unless a request is under way. A slow response would otherwise always be overtaken and never shown. */
  refresh() {
    if (this.#pending === 0) this.load();
  }

  /** Read all groups that are shown in one request, so that one `as_of` describes them. */
  async load() {
    const requestId = ++this.#latestRequest;
    this.#pending++;
    try {
      const filter = await withJobId(this.filters.values(), this.#signal);
      const query = { ...filter, by: filter.cause ? "job" : "cause", limit: this.#limit };
      const response = await read("/v1/dead-run-groups", { query, signal: this.#signal });
      if (requestId !== this.#latestRequest) return;
      this.#response = { ...response, filter };
      this.#updateOpenGroups();
      const content = JSON.stringify([query, response.staleSeconds, { ...response.body, as_of: null }]);
      if (content !== this.#drawn) this.#draw();
      this.#drawn = content;
    } catch (problem) {
      if (requestId !== this.#latestRequest || this.#signal.aborted) return;
      this.#drawn = null;
      failed(this.root, problem, () => this.load());
    } finally {
      this.#pending--;
    }
  }

  #updateOpenGroups() {
    const { body, filter } = this.#response;
    for (const group of body.items) this.#expanded.get(JSON.stringify(scopeOf(group, filter)))?.update(group, body.as_of);
  }

  #draw() {
    const { body, staleSeconds, filter } = this.#response;
    this.#total.textContent = body.total_runs ? count(body.total_runs, "dead run") : "";
    const groups = table(`Dead runs by ${filter.cause ? "job" : "cause"}, latest failure first`, COLUMNS, "dead-groups");
    const content = [
      staleNotice(staleSeconds),
      body.items.length ? groups.root : this.#empty(filter),
      body.next_cursor && this.#more(),
    ];
    keepFocus(this.root.parentElement ?? this.root, () => {
      groups.body.append(...body.items.flatMap((group) => this.#rows(group)));
      this.root.replaceChildren(...content.filter(Boolean));
      this.actions.replaceChildren(...this.#buttonsForAll());
    });
  }

  /** The API changes one team at a time, so a list of several teams has no such buttons. */
  #buttonsForAll() {
    const { body: listing, filter } = this.#response;
    const [first, ...others] = listing.items;
    const isOneTeam = filter.team || filter.job_id || (!listing.next_cursor && others.every(({ team }) => team === first.team));
    if (others.length === 0 || !isOneTeam) return [];
    const [owner, name] = filter.job_id ? [{ job_id: filter.job_id }, nameOf(first)] : [{ team: first.team }, `team ${first.team}`];
    const scope = { ...owner, cause: filter.cause };
    return this.#buttons({ scope, name: filter.cause ? `${name} (${filter.cause})` : name, listing, suffix: " all" });
  }

  #empty(filter) {
    if (Object.keys(filter).length === 0) return empty("No dead runs.", "Runs that fail permanently appear here.");
    const clear = element("button", { type: "button", on: { click: this.filters.clear } }, "Clear the filters");
    return empty("No dead runs match the filters.", clear);
  }

  #more() {
    if (this.#limit === LIST_LIMIT_MAX) return element("p", { class: "soft" }, "There are more groups. Filter by team or job to see them.");
    const button = element("button", { type: "button", "data-key": "more" }, "Show more groups");
    return withAction(button, () => {
      this.#limit = LIST_LIMIT_MAX;
      return this.load();
    });
  }

  #rows(group) {
    const { body, filter } = this.#response;
    const scope = scopeOf(group, filter);
    const key = JSON.stringify(scope);
    const runs = this.#expanded.get(key);
    const click = () => {
      if (!this.#expanded.delete(key)) this.#expanded.set(key, new GroupRuns(scope, this.#signal, () => this.load()));
      this.#updateOpenGroups();
      this.#draw();
    };
    const toggle = { type: "button", class: "small expand", "aria-expanded": String(Boolean(runs)), "data-key": key, on: { click } };
    const sample = group.sample_run_id ? { href: runUrl(group.sample_run_id), "data-key": `sample ${key}` } : null;
    const href = group.jobs > 1 ? pageUrl("/ui/dead", scope) : jobUrl(group.job_id);
    const name = nameOf(group);
    const error = localizeTimes(group.sample_error);
    const listing = { items: [group], total_runs: group.count, as_of: body.as_of };
    const cells = [
      [
        group.job_deleted ? `${name} (deleted)` : element("a", { href, class: "job-name", "data-key": `job ${key}` }, name),
        element("a", { href: pageUrl("/ui/dead", { team: group.team }), class: "chip chip-team", "data-key": `team ${key}` }, group.team),
      ],
      [element(sample ? "a" : "span", sample ?? {}, group.cause), error !== group.cause && element("span", { class: "soft" }, error)],
      element("button", toggle, count(group.count, "run")),
      [timeElement(group.last_at), group.count > 1 && element("span", { class: "soft" }, "since ", timeElement(group.first_at))],
      this.#buttons({ scope, name: `${name} (${group.cause})`, listing, isDeleted: group.job_deleted }),
    ];
    const details = runs && element("th", { scope: "row", role: "rowheader", colspan: COLUMNS.length }, runs.root);
    return [row(COLUMNS, cells), ...(runs ? [element("tr", { role: "row", class: "group-runs" }, details)] : [])];
  }

  #buttons({ scope, name, listing, suffix = "", isDeleted = false }) {
    const button = (verb) => {
      const click = () => confirmBulk(verb, { scope, name, listing, changed: () => this.load() });
      const attributes = { "aria-label": `${verb}${suffix}: ${name}`, "data-key": `${verb} ${JSON.stringify(scope)}`, on: { click } };
      return element("button", { type: "button", class: !suffix && "small", ...attributes }, verb + suffix);
    };
    if (!may("operator")) return [];
    return (isDeleted ? ["Dismiss"] : ["Redrive", "Dismiss"]).map(button);
  }
}

function nameOf(group) {
  if (group.jobs === 1) return group.job_name ?? "a deleted job";
  return group.task ? `${group.application}.${group.task}` : count(group.jobs, "job");
}

/** Return the API's filter for the runs of a group. */
function scopeOf({ team, job_id, cause }, filter) {
  return filter.cause || filter.job_id ? { job_id, cause } : { team, cause };
}
