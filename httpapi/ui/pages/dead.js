// The Dead runs page: the dead list, grouped by job or task and by cause, with redrive and dismiss.

import { element, keepFocus } from "../lib/dom.js";
import { jobUrl, pageUrl, runUrl } from "../lib/urls.js";
import { LIST_LIMIT_MAX, read, runPath, write, writeAll } from "../lib/api.js";
import { coalesce } from "../lib/clock.js";
import { may } from "../lib/identity.js";
import { liveRuns } from "../lib/live.js";
import { count, formatTime, localizeTimes, timeElement } from "../lib/format.js";
import { confirmAction, toast, withAction } from "../components/dialogs.js";
import { jobField, suggestJobs, teamFilterBar, withJobId } from "../components/team_filter.js";
import { REDRIVE_WARNING, redriveAll } from "../components/run_actions.js";
import { reasonOf } from "../components/run_table.js";
import { row, table } from "../components/table.js";
import { empty, failed, loading, staleNotice } from "../components/view.js";

const GROUPS_PAGE = 50;
const RUNS_PAGE = 10;
const COALESCE_MS = 2000;
const COLUMNS = [
  { title: "Job", class: "column-name" },
  { title: "Cause", class: "column-name column-cause" },
  { title: "Runs", class: "column-time" },
  { title: "Last failure", class: "column-name column-time" },
  { title: "Actions", hidden: true, class: "column-narrow column-actions" },
];
const DISMISS_WARNING =
  "They leave this list but stay in the history, where you can still redrive them one by one. Runs that die from now on are not dismissed.";

export function showDead(page) {
  page.title("Dead runs");
  const list = new DeadList(page);
  page.show(
    element("div", { class: "head" }, page.heading, list.actions),
    element("p", { class: "soft" }, "These runs failed permanently. Fix the cause and redrive them, or dismiss them."),
    list.filters.root,
    list.root,
  );
  // Rows must not move while the mouse is about to click one of their buttons.
  const isPointedAt = () => matchMedia("(hover: hover)").matches && list.root.querySelector("button:hover");
  const reload = coalesce(() => (isPointedAt() ? setTimeout(reload, COALESCE_MS) : list.load()), COALESCE_MS, page.signal);
  const onRun = (run) => (run.state === "dead" || list.jobIds.has(run.job_id)) && reload();
  liveRuns({ signal: page.signal, onRun, onGap: reload });
}

class DeadList {
  root = element("div", { class: "place" }, loading("dead runs"));
  actions = element("div", { class: "head-side" });
  jobIds = new Set();
  #total = element("p", { class: "soft", role: "status" });
  #expanded = new Map(); // GroupRuns by group
  #limit = GROUPS_PAGE;
  #latestRequest = 0;
  #response = null;
  #signal;

  constructor(page) {
    this.#signal = page.signal;
    this.filters = teamFilterBar(page, [jobField(page)], () => {
      this.root.replaceChildren(loading("dead runs"));
      this.actions.replaceChildren();
      this.#total.textContent = "";
      this.load();
    });
    suggestJobs(this.filters, page.signal);
    this.filters.root.append(this.#total);
    this.load();
  }

  /** Read all groups that are shown in one request, so that one `as_of` describes them. */
  async load() {
    const requestId = ++this.#latestRequest;
    try {
      const filter = await withJobId(this.filters.values(), this.#signal);
      const response = await read("/v1/dead-run-groups", { query: { ...filter, by_task: true, limit: this.#limit }, signal: this.#signal });
      if (requestId !== this.#latestRequest) return;
      this.#response = { ...response, filter };
      this.#draw();
    } catch (problem) {
      if (requestId === this.#latestRequest && !this.#signal.aborted) failed(this.root, problem, () => this.load());
    }
  }

  #draw() {
    const { body, staleSeconds, filter } = this.#response;
    const teams = [...new Set(body.items.map((group) => group.team))];
    this.jobIds = new Set(body.items.map((group) => group.job_id));
    this.#total.textContent = body.total_runs ? count(body.total_runs, "dead run") : "";
    const groups = table("Dead runs by job and cause, latest failure first", COLUMNS, "dead-groups");
    const content = [
      staleNotice(staleSeconds),
      body.items.length ? groups.root : this.#empty(filter),
      body.next_cursor && this.#more(),
    ];
    keepFocus(this.root.parentElement ?? this.root, () => {
      groups.body.append(...body.items.flatMap((group) => this.#rows(group, body.as_of)));
      this.root.replaceChildren(...content.filter(Boolean));
      // The API changes one team at a time.
      const isOneTeam = body.items.length > 1 && (filter.team || filter.job_id || (teams.length === 1 && !body.next_cursor));
      const [scope, name] = filter.job_id ? [{ job_id: filter.job_id }, nameOf(body.items[0])] : [{ team: teams[0] }, `team ${teams[0]}`];
      const all = { scope, name, runs: body.total_runs, asOf: body.as_of, suffix: " all" };
      this.actions.replaceChildren(...(isOneTeam ? this.#buttons(all) : []));
    });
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

  #rows(group, asOf) {
    const [key, name] = [Object.values(scopeOf(group)).join(" "), nameOf(group)];
    const runs = this.#expanded.get(key);
    const click = () => {
      if (!this.#expanded.delete(key)) this.#expanded.set(key, new GroupRuns(this.#signal, () => this.load()));
      this.#draw();
    };
    const toggle = { type: "button", class: "small expand", "aria-expanded": String(Boolean(runs)), "data-key": key, on: { click } };
    const sample = group.sample_run_id ? { href: runUrl(group.sample_run_id), "data-key": `sample ${key}` } : null;
    const href = group.task ? pageUrl("/ui/tasks", { team: group.team, q: group.application }) : jobUrl(group.job_id);
    const jobLink = { href, class: "job-name", "data-key": `job ${key}` };
    const error = localizeTimes(group.sample_error);
    const scope = scopeOf(group);
    const cells = [
      [
        group.job_deleted ? `${name} (deleted)` : element("a", jobLink, name),
        element("a", { href: pageUrl("/ui/dead", { team: group.team }), class: "chip chip-team", "data-key": `team ${key}` }, group.team),
      ],
      [element(sample ? "a" : "span", sample ?? {}, group.cause), error !== group.cause && element("span", { class: "soft" }, error)],
      element("button", toggle, count(group.count, "run")),
      [timeElement(group.last_at), group.count > 1 && element("span", { class: "soft" }, "since ", timeElement(group.first_at))],
      this.#buttons({ scope, name: `${name} (${group.cause})`, runs: group.count, asOf, isDeleted: group.job_deleted }),
    ];
    runs?.update(group, asOf);
    const details = runs && element("th", { scope: "row", role: "rowheader", colspan: COLUMNS.length }, runs.root);
    return [row(COLUMNS, cells), ...(runs ? [element("tr", { role: "row", class: "group-runs" }, details)] : [])];
  }

  #buttons({ scope, name, runs, asOf, suffix = "", isDeleted = false }) {
    const button = (verb, message, act) => {
      const title = `${verb} ${count(runs, "dead run")} of ${name}?`;
      const click = () => confirmAction({ title, message, verb, act: () => act().finally(() => this.load()) });
      const attributes = { "aria-label": `${verb}${suffix}: ${name}`, "data-key": `${verb} ${JSON.stringify(scope)}`, on: { click } };
      return element("button", { type: "button", class: !suffix && "small", ...attributes }, verb + suffix);
    };
    if (!may("operator")) return [];
    const dismiss = button("Dismiss", DISMISS_WARNING, () => dismissAll({ ...scope, as_of: asOf }));
    return isDeleted ? [dismiss] : [button("Redrive", REDRIVE_WARNING, () => redriveAll(scope)), dismiss];
  }
}

/** The runs of an expanded group. */
class GroupRuns {
  root = element("div", { class: "place" }, loading("the runs"));
  #limit = RUNS_PAGE;
  #latestRequest = 0;
  #version = null;

  constructor(signal, onChange) {
    Object.assign(this, { signal, onChange });
  }

  update(group, asOf) {
    const version = `${group.count} ${group.last_at}`;
    if (version !== this.#version) this.#load(group, asOf);
    this.#version = version;
  }

  async #load(group, asOf) {
    const [requestId, runs] = [++this.#latestRequest, []];
    try {
      let cursor = null;
      do {
        const query = { ...scopeOf(group), limit: this.#limit - runs.length, cursor };
        const { body } = await read("/v1/dead-runs", { query, signal: this.signal });
        if (requestId !== this.#latestRequest) return;
        runs.push(...body.items);
        cursor = body.next_cursor;
      } while (cursor && runs.length < Math.min(this.#limit, group.count));
      const more = withAction(element("button", { type: "button", class: "small" }, "Show more runs"), () => {
        this.#limit = Math.min(this.#limit * 5, LIST_LIMIT_MAX);
        return this.#load(group, asOf);
      });
      const hasMore = cursor && runs.length < group.count;
      const footer = [`The latest ${runs.length} of ${count(group.count, "run")}. `, this.#limit < LIST_LIMIT_MAX && more];
      const list = element("ul", {}, runs.map((run) => this.#item(run, group, asOf)));
      keepFocus(this.root, () => this.root.replaceChildren(list, ...(hasMore ? [element("p", { class: "soft" }, footer)] : [])));
    } catch (problem) {
      if (requestId === this.#latestRequest && !this.signal.aborted) failed(this.root, problem, () => this.#load(group, asOf));
    }
  }

  #item(run, group, asOf) {
    const button = (verb, done, body) => {
      const label = `${verb} the run due ${formatTime(run.due_at)}`;
      const attributes = { type: "button", class: "small", "aria-label": label, "data-key": `${verb} ${run.run_id}` };
      return withAction(element("button", attributes, verb), async () => {
        await write("POST", runPath(run.run_id, `:${verb.toLowerCase()}`), body);
        toast(done);
        await this.onChange();
      });
    };
    const buttons = [!group.job_deleted && button("Redrive", "Run redriven.", {}), button("Dismiss", "Run dismissed.", { as_of: asOf })];
    return element(
      "li",
      {},
      element("a", { href: runUrl(run.run_id), "data-key": run.run_id }, timeElement(run.finished_at ?? run.due_at)),
      element("span", { class: "soft" }, run.kind === "node" && `on ${run.node}: `, reasonOf(run)),
      may("operator") && element("span", { class: "actions" }, buttons),
    );
  }
}

function nameOf(group) {
  return group?.task ? `${group.application}.${group.task}` : (group?.job_name ?? "a deleted job");
}

/** Return the API's filter for the runs of a group. */
function scopeOf({ team, application, task, job_id, cause }) {
  return task ? { team, application, task, cause } : { job_id, cause };
}

async function dismissAll(body) {
  const sum = await writeAll("/v1/runs:dismiss", body);
  toast(`${count(sum("dismissed"), "run")} dismissed.`);
}
