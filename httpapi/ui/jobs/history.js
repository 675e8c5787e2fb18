// A job's run history, newest first, with charts of start delay and duration.

import { element, redraw } from "../lib/dom.js";
import { jobPath, readItems } from "../lib/api.js";
import { rereadRuns } from "../lib/reread_runs.js";
import { runRow, runTable } from "../components/run_table.js";
import { RUN_STATES } from "../components/states.js";
import { empty, failed, loading } from "../components/view.js";
import { runCharts } from "./run_charts.js";

const PAGE = 60;

export class History {
  /** `explain` is called with a run's ID when the user asks why it was late or skipped, or still waits. */
  constructor(jobId, signal, explain) {
    this.explain = explain;
    this.jobId = jobId;
    this.signal = signal;
    this.runs = new Map();
    this.cursor = null;
    this.latestRefresh = 0;
    this.state = element("select", { id: "history-state" }, element("option", { value: "" }, "Any state"), RUN_STATES.map((state) => element("option", { value: state }, state)));
    this.state.addEventListener("change", () => this.reload());
    this.more = element("button", { type: "button", hidden: true, on: { click: () => this.#load({ cursor: this.cursor }) } }, "Show older runs");
    this.charts = runCharts(signal);
    this.list = element("div", { class: "place" });
    this.table = runTable("Runs, newest first");
    this.root = element(
      "section",
      { "aria-label": "History" },
      element("div", { class: "head" }, element("h2", {}, "History"), element("div", { class: "filter" }, element("label", { for: "history-state", class: "sr-only" }, "Run state"), this.state)),
      this.charts.root,
      this.list,
      this.more,
    );
    this.reload();
  }

  /** Discard the loaded runs and load the first page. */
  reload() {
    this.runs.clear();
    this.cursor = null;
    this.list.replaceChildren(loading("runs"));
    return this.#load({ cursor: null });
  }

  /** Load the new runs, and update those that are shown. */
  refresh() {
    return this.#load({ cursor: null });
  }

  async #load({ cursor }) {
    const state = this.state.value;
    const refreshId = cursor === null ? ++this.latestRefresh : null;
    try {
      const path = jobPath(this.jobId, "/runs");
      const { body } = await readItems(path, { query: { limit: PAGE, cursor, state }, signal: this.signal });
      const page = new Map(body.items.map((run) => [run.run_id, run]));
      const others = cursor === null ? [...this.runs.values()].filter((run) => !page.has(run.run_id)) : [];
      const current = await rereadRuns(others, path, { state }, this.signal);
      if (state !== this.state.value || (cursor === null && refreshId !== this.latestRefresh)) return;
      if (this.runs.size === 0 || cursor !== null) this.cursor = body.next_cursor;
      for (const [id, run] of [...page, ...current]) {
        if (run === null || (state && run.state !== state)) this.runs.delete(id);
        else this.runs.set(id, run);
      }
      this.#draw();
    } catch (problem) {
      if (this.signal.aborted) return;
      if (problem.status === 404) this.list.replaceChildren(empty("No history is available for this job."));
      else failed(this.list, problem, () => this.refresh());
    }
  }

  #draw() {
    const runs = [...this.runs.values()];
    runs.sort((a, b) => (a.due_at < b.due_at ? 1 : a.due_at > b.due_at ? -1 : a.run_id < b.run_id ? 1 : -1));
    this.more.hidden = this.cursor === null;
    this.charts.update(runs);
    if (runs.length === 0) {
      if (this.cursor !== null) this.list.replaceChildren(empty("No runs found so far.", "Older runs have not been searched yet."));
      else this.list.replaceChildren(this.state.value ? empty("No runs are in this state.", "Select a different state above.") : empty("This job has not run yet.", "Runs appear here as they start."));
      return;
    }
    redraw(this.table.body, runs.map((run) => runRow(run, this.explain)));
    if (this.list.childElementCount !== 1 || !this.table.root.isConnected) this.list.replaceChildren(this.table.root);
  }
}
