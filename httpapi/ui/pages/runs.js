// The Runs page: the runs of all jobs, with filters, cancel and redrive.

import { element, keepFocus } from "../lib/dom.js";
import { jobUrl, runUrl } from "../lib/urls.js";
import { readItems } from "../lib/api.js";
import { sleep } from "../lib/clock.js";
import { rereadRuns } from "../lib/reread_runs.js";
import { count, duration, durationElement, formatTime, startDelayOf, timeElement } from "../lib/format.js";
import { filterBar } from "../components/filters.js";
import { runButton } from "../components/run_actions.js";
import { detailsOf, reasonOf } from "../components/run_table.js";
import { RUN_STATES, badge } from "../components/states.js";
import { row, table } from "../components/table.js";
import { jobField, suggestJobs, suggestTeamsAndLabels, withJobId } from "../components/team_filter.js";
import { asOf, empty, failed, loading, staleNotice } from "../components/view.js";

const PAGE = 50;
const POLL_MS = 3000; // A busy cluster has too many events for a browser to follow.
const IDLE_FACTOR = 10; // A slow search is repeated less often, so that an open tab does not keep the node busy.
const STATES = [
  ["", "Any state"],
  ["queued,retrying", "Queued or retrying"],
  ["dead,retrying", "Dead or retrying"],
  ...RUN_STATES.map((state) => [state, state[0].toUpperCase() + state.slice(1)]),
];
const COLUMNS = [
  { title: "Job", class: "column-name column-wide runs-job" },
  { title: "Due", class: "column-time column-wide runs-due" },
  { title: "State", class: "column-plain runs-state" },
  { title: "Start delay", class: "column-number runs-number" },
  { title: "Duration", class: "column-number runs-number" },
  { title: "Node", class: "runs-node" },
  { title: "Reason", class: "column-wide column-plain runs-reason" },
  { title: "Action", hidden: true, class: "column-wide runs-action" },
];

export function showRuns(page) {
  page.title("Runs");
  const state = page.query.getAll("state").join(",");
  if (state) page.query.set("state", state);
  const options = STATES.some(([value]) => value === state) ? STATES : [...STATES, [state, state.replaceAll(",", ", ")]];
  const fields = [
    { name: "state", label: "State", type: "select", options },
    { name: "retried", label: "Attempts", type: "select", options: [["", "Any attempts"], ["true", "Retried"]] },
    jobField(page),
    { name: "team", label: "Team" },
    { name: "label", label: "Labels", multiple: true },
    { name: "node", label: "Node" },
    { name: "from", label: "From", type: "time" },
    { name: "to", label: "To", type: "time" },
    ...["application", "task"].filter((name) => page.query.has(name)).map((name) => ({ name, label: `${name}:`, placeholder: "", hasCaption: true })),
  ];
  const bar = filterBar(page, fields, () => list.restart());
  const list = new RunList(bar, page.signal);
  page.show(element("div", { class: "head" }, page.heading, list.updated), bar.root, list.status, list.root, list.more);
  suggestTeamsAndLabels(bar, page.signal);
  suggestJobs(bar, page.signal);
  list.poll();
}

/** The table. While the user points at it, or has scrolled or paged down, rows are updated in place and new runs wait. */
class RunList {
  constructor(bar, signal) {
    Object.assign(this, { bar, signal, rows: new Map(), cursor: null, isPaged: false, generation: 0 });
    this.table = table("Runs, newest first", COLUMNS, "dense runs");
    this.root = element("div", { class: "place" }, loading("runs"));
    this.updated = element("span");
    this.total = element("span", { class: "soft", role: "status" });
    this.newer = element("button", { type: "button", class: "small", hidden: true, on: { click: () => this.restart() } });
    this.status = element("div", { class: "runs-status" }, this.total, this.newer);
    this.more = element("button", { type: "button", hidden: true, on: { click: () => this.#load(this.cursor) } }, "Show older runs");
  }

  async poll() {
    while (!this.signal.aborted) {
      const startedMs = performance.now();
      if (document.visibilityState === "visible" || !this.rows.size) await this.#load();
      await sleep(Math.max(POLL_MS, IDLE_FACTOR * (performance.now() - startedMs)), this.signal).catch(() => {});
    }
  }

  restart() {
    Object.assign(this, { isPaged: false, generation: this.generation + 1 });
    this.rows.clear();
    this.newer.hidden = this.more.hidden = true;
    this.total.textContent = "";
    this.root.replaceChildren(loading("runs"));
    this.#load();
  }

  async #load(cursor = null) {
    const { generation, signal } = this;
    try {
      const query = { ...(await withJobId(this.bar.values(), signal)), limit: PAGE, cursor };
      const { body, staleSeconds } = await readItems("/v1/runs", { query, signal }, () => {
        if (generation === this.generation && !this.rows.size) this.total.textContent = "Searching older runs…";
        return generation === this.generation;
      });
      if (generation !== this.generation || signal.aborted || (cursor !== null && cursor !== this.cursor)) return;
      if (cursor === null && this.#isHeld()) await this.#updateInPlace(body.items, query);
      else this.#draw(body, cursor !== null);
      if (cursor === null) this.updated.replaceChildren(asOf()); // Older runs say nothing about those already shown.
      for (const notice of this.root.querySelectorAll(":scope > .stale")) notice.remove();
      if (staleSeconds !== 0) this.root.prepend(staleNotice(staleSeconds));
    } catch (problem) {
      if (generation === this.generation && !signal.aborted) failed(this.root, problem, () => this.#load(cursor));
    }
  }

  #isHeld() {
    const { root } = this.table;
    const isUsed = root.matches(":hover, :has(:focus-visible)") || root.getBoundingClientRect().top < 0;
    return this.isPaged || (this.rows.size > 0 && (isUsed || document.querySelector("dialog[open]") !== null));
  }

  #draw({ items, next_cursor }, append) {
    if (!append) this.rows.clear();
    Object.assign(this, { cursor: next_cursor, isPaged: append });
    for (const run of items) this.rows.set(run.run_id, { run, node: this.#row(run) });
    keepFocus(this.root, () => {
      this.table.body.replaceChildren(...[...this.rows.values()].map(({ node }) => node));
      this.root.replaceChildren(this.rows.size ? this.table.root : this.#empty());
    });
    this.total.textContent = this.rows.size ? `${count(this.rows.size, "run")}${next_cursor === null ? "" : " so far"}` : "";
    this.more.hidden = next_cursor === null;
    if (!append) this.newer.hidden = true;
  }

  #empty() {
    if (this.cursor !== null) return empty("No matching runs so far.", "Older runs have not been searched yet.");
    if (Object.keys(this.bar.values()).length === 0) return empty("There are no runs yet.", "A run appears here when it is due.");
    return empty("No matching runs.", element("button", { type: "button", on: { click: this.bar.clear } }, "Clear filters"));
  }

  async #updateInPlace(runs, query) {
    const added = runs.filter((run) => !this.rows.has(run.run_id)).length;
    this.newer.hidden = added === 0;
    this.newer.textContent = added === PAGE ? `Show ${PAGE}+ new runs` : `Show ${count(added, "new run")}`;
    for (const run of runs) this.#replace(run);
    const listed = new Set(runs.map((run) => run.run_id));
    await this.#reread([...this.rows.values()].map(({ run }) => run).filter((run) => !listed.has(run.run_id)), query);
  }

  async #reread(runs, query = {}) {
    for (const [id, run] of await rereadRuns(runs, "/v1/runs", query, this.signal)) {
      if (run !== null) {
        this.#replace(run);
      } else {
        this.rows.get(id)?.node.remove();
        this.rows.delete(id);
      }
    }
  }

  /** Redraw a listed run's row at its current height, so that the rows below it do not move. */
  #replace(run) {
    const entry = this.rows.get(run.run_id);
    if (entry === undefined) return;
    const node = this.#row(run);
    if (node.textContent === entry.node.textContent) return;
    const heights = [...entry.node.querySelectorAll(".cell")].map((cell) => cell.getBoundingClientRect().height);
    if (getComputedStyle(entry.node).display === "table-row") {
      node.style.height = `${entry.node.getBoundingClientRect().height}px`;
      for (const cell of node.querySelectorAll(".cell")) cell.style.maxHeight = `${Math.max(...heights)}px`;
      node.classList.add("runs-held");
    }
    keepFocus(this.root, () => entry.node.replaceWith(node));
    Object.assign(entry, { run, node });
  }

  #row(run) {
    const name = run.job_name ?? run.job_id;
    const filterLink = (field, attributes = {}) => {
      const query = new URLSearchParams(location.search);
      query.set(field, run[field]);
      const link = { href: `/ui/runs?${query}`, title: `Filter by this ${field}`, "data-key": `${field} ${run.run_id}` };
      return element("a", { ...link, ...attributes }, run[field]);
    };
    const notes = [run.dismissed && "dismissed", run.kind === "scheduled" ? null : run.kind, run.attempt > 1 ? `attempt ${run.attempt}` : null].filter(Boolean);
    const delayMs = startDelayOf(run);
    const reason = [reasonOf(run), run.count > 1 ? `(${count(run.count, "tick")})` : null].filter(Boolean).join(" ");
    const subject = `the run of ${name} due ${formatTime(run.due_at)}`;
    const jobLink = element("a", { href: jobUrl(run.job_id), class: "job-name clipped", title: name, "data-key": `job ${run.run_id}` }, name);
    return row(COLUMNS, [
      [jobLink, filterLink("team", { class: "chip chip-team" })],
      element("a", { href: runUrl(run.run_id), "data-key": run.run_id }, timeElement(run.due_at)),
      badge(run.state),
      delayMs === null ? "–" : duration(delayMs),
      durationElement(run),
      run.nodes ? count(run.nodes.total, "node") : run.node && filterLink("node"),
      reason || notes.length ? detailsOf(reason, notes) : [],
      // The action has succeeded even if the read fails, and the next poll reports that.
      runButton(run, subject, () => this.#reread([run]).catch(() => {})) ?? [],
    ]);
  }
}
