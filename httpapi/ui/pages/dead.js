// The Dead runs page: list dead runs, and redrive them individually or by job or team.

import { element, keepFocus } from "../lib/dom.js";
import { jobUrl, runUrl } from "../lib/urls.js";
import { newIdempotencyKey, jobPath, read, readLocal, runPath, write } from "../lib/api.js";
import { coalesce } from "../lib/clock.js";
import { withAction, confirmAction, toast } from "../components/dialogs.js";
import { liveRuns } from "../lib/live.js";
import { reasonOf } from "../components/run_table.js";
import { row, table } from "../components/table.js";
import { empty, failed, loading, staleNotice } from "../components/view.js";
import { count, timeElement } from "../lib/format.js";

const PAGE = 50;
const COALESCE_MS = 1000;
const ROUNDS_MAX = 1000;
const COLUMNS = [
  { title: "Job", class: "column-name" },
  { title: "Failed at", class: "column-time" },
  { title: "Attempts", class: "column-number" },
  { title: "Last error" },
  { title: "Select", class: "column-narrow" },
  { title: "Redrive", hidden: true, class: "column-narrow" },
];

export function showDead(page) {
  page.title("Dead runs");
  const dead = new DeadRuns(page.signal);
  page.show(
    element("div", { class: "head" }, page.heading, dead.selectedButton, dead.allButton),
    element("p", { class: "soft" }, "These runs failed permanently. A redrive starts a run again with all of its retries. A lost run may already have done its work: check its target first."),
    element("search", { class: "filters" }, element("div", { class: "filter" }, element("label", { for: "team", class: "sr-only" }, "Team"), dead.team), dead.total),
    dead.list,
    dead.more,
  );
  const scheduleLoad = coalesce(() => dead.load(), COALESCE_MS, page.signal);
  liveRuns({ signal: page.signal, onRun: (run) => (run.state === "dead" || dead.runs.has(run.run_id)) && scheduleLoad(), onGap: scheduleLoad });
}

class DeadRuns {
  constructor(signal) {
    this.signal = signal;
    this.runs = new Map();
    this.selected = new Set();
    this.names = new Map();
    this.cursor = null;
    this.latestRequest = 0;
    this.team = element("input", { type: "search", id: "team", placeholder: "Filter by team   /", autocomplete: "off" });
    this.team.addEventListener("change", () => this.load());
    this.total = element("p", { class: "soft", role: "status" });
    this.list = element("div", { class: "place" }, loading("dead runs"));
    this.more = element("button", { type: "button", hidden: true, on: { click: () => this.load({ cursor: this.cursor }) } }, "Show older dead runs");
    this.selectedButton = withAction(element("button", { type: "button", hidden: true }), () => this.#redriveSelected());
    this.allButton = element("button", { type: "button", hidden: true, on: { click: () => this.#confirmRedriveAll() } });
    this.table = table("Dead runs, newest first", COLUMNS);
    this.load();
  }

  async load({ cursor = null } = {}) {
    const requestId = ++this.latestRequest;
    try {
      const query = { state: "dead", team: this.team.value.trim(), limit: PAGE, cursor };
      const { body, staleSeconds } = await read("/v1/runs", { query, signal: this.signal });
      await this.#loadJobNames(body.items);
      if (requestId !== this.latestRequest || this.signal.aborted) return;
      if (cursor === null) this.runs.clear();
      for (const run of body.items) this.runs.set(run.run_id, run);
      this.cursor = body.next_cursor;
      this.#draw(staleSeconds);
    } catch (problem) {
      if (requestId === this.latestRequest && !this.signal.aborted) failed(this.list, problem, () => this.load());
    }
  }

  async #loadJobNames(runs) {
    const missing = [...new Set(runs.map((run) => run.job_id))].filter((id) => !this.names.has(id));
    for (const id of missing) {
      const job = await readLocal(jobPath(id), { signal: this.signal }).catch(() => null);
      this.names.set(id, job?.body.name ?? "a deleted job");
    }
  }

  #draw(staleSeconds) {
    for (const id of this.selected) this.runs.has(id) || this.selected.delete(id);
    const all = [...this.runs.values()];
    this.more.hidden = this.cursor === null;
    this.total.textContent = `${count(all.length, "dead run")}${this.cursor === null ? "" : ", and more"}`;
    if (all.length === 0) {
      const team = this.team.value.trim();
      if (this.cursor !== null) this.list.replaceChildren(empty("No dead runs found so far.", "Older runs have not been searched yet."));
      else this.list.replaceChildren(team ? empty(`Team ${team} has no dead runs.`, "Clear the filter to see all teams.") : empty("No dead runs.", "Runs that fail permanently appear here."));
    } else {
      keepFocus(this.list, () => {
        this.table.body.replaceChildren(...all.map((run) => this.#row(run)));
        this.list.replaceChildren(...[staleNotice(staleSeconds), this.table.root].filter(Boolean));
      });
    }
    this.#buttons();
  }

  #buttons() {
    this.selectedButton.hidden = this.selected.size === 0;
    this.selectedButton.textContent = `Redrive ${count(this.selected.size, "selected run")}`;
    const scope = this.#scope();
    this.allButton.hidden = scope === null || this.runs.size < 2;
    if (scope !== null) this.allButton.textContent = `Redrive all for ${scope.label}`;
  }

  /** Return the team or job that "Redrive all" applies to, or null. The API requires one of the two. */
  #scope() {
    const team = this.team.value.trim();
    if (team) return { body: { team }, label: `team ${team}` };
    const all = [...this.runs.values()];
    const jobs = new Set(all.map((run) => run.job_id));
    const teams = new Set(all.map((run) => run.team));
    if (jobs.size === 1 && this.cursor === null) return { body: { job_id: all[0].job_id }, label: this.names.get(all[0].job_id) };
    return teams.size === 1 && this.cursor === null ? { body: { team: all[0].team }, label: `team ${all[0].team}` } : null;
  }

  #row(run) {
    const name = this.names.get(run.job_id);
    const checkbox = element("input", { type: "checkbox", checked: this.selected.has(run.run_id), "aria-label": `Select the run of ${name} due ${run.due_at}`, "data-key": `choose ${run.run_id}` });
    checkbox.addEventListener("change", () => {
      this.selected[checkbox.checked ? "add" : "delete"](run.run_id);
      this.#buttons();
    });
    const redriveButton = element("button", { type: "button", class: "small", "data-key": `redrive ${run.run_id}`, "aria-label": `Redrive the run of ${name} due ${run.due_at}` }, "Redrive");
    withAction(redriveButton, async () => {
      await this.#redrive(run);
      toast(`Redrove the run of ${name}.`);
      await this.load();
    });
    return row(COLUMNS, [
      [element("a", { href: jobUrl(run.job_id), class: "job-name" }, name), element("span", { class: "soft" }, run.team)],
      element("a", { href: runUrl(run.run_id), "data-key": run.run_id }, timeElement(run.finished_at ?? run.due_at)),
      String(run.attempt),
      reasonOf(run) ?? "–",
      element("label", { class: "press" }, checkbox),
      redriveButton,
    ]);
  }

  #redrive(run) {
    return write("POST", runPath(run.run_id, ":redrive"), {});
  }

  async #redriveSelected() {
    let done = 0;
    let refused = 0;
    for (const run of [...this.selected].map((id) => this.runs.get(id)).filter(Boolean)) {
      try {
        await this.#redrive(run);
        done += 1;
      } catch (problem) {
        if (problem.status !== 404 && problem.status !== 409) throw problem;
        refused += 1;
      }
      this.selected.delete(run.run_id);
    }
    toast(redriveSummary(done, refused), refused ? "warn" : "good");
    await this.load();
  }

  #confirmRedriveAll() {
    const scope = this.#scope();
    if (scope === null) return;
    confirmAction({
      title: `Redrive all dead runs of ${scope.label}?`,
      message: "Each run starts again with all of its retries, even if it is not listed here. This includes lost at-most-once runs, which may already have done their work.",
      verb: "Redrive all",
      act: async () => {
        let done = 0;
        let refused = 0;
        let cursor = null;
        for (let round = 0; round < ROUNDS_MAX; round += 1) {
          const response = await write("POST", "/v1/runs:redrive", cursor ? { ...scope.body, cursor } : scope.body, { key: newIdempotencyKey() });
          done += response.redriven;
          refused += response.refused;
          cursor = response.next_cursor;
          if (!response.remaining || cursor === null) break;
        }
        toast(redriveSummary(done, refused), refused ? "warn" : "good");
        await this.load();
      },
    });
  }
}

function redriveSummary(done, refused) {
  const rest = refused ? ` ${count(refused, "run")} could not be redriven; open a run for details.` : "";
  return `${count(done, "run")} redriven.${rest}`;
}
