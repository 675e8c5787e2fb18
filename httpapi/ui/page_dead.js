// Dead runs: seen, and tried anew, one, some or all of a job or a team.

import { element, redrawn } from "./dom.js";
import { jobAddress, runAddress } from "./addresses.js";
import { freshKey, jobPath, read, readNearby, runPath, write } from "./api.js";
import { gathered } from "./clock.js";
import { acting, confirmed, toast } from "./dialogs.js";
import { liveRuns } from "./live.js";
import { whyOf } from "./run_table.js";
import { row, table } from "./table.js";
import { empty, failed, loading, staleness } from "./view.js";
import { count, timeElement } from "./words.js";

const PAGE = 50;
const GATHER_MS = 1000;
const ROUNDS_MAX = 1000;
const COLUMNS = [
  { title: "Job", class: "column-name" },
  { title: "Died", class: "column-time" },
  { title: "Attempts", class: "column-number" },
  { title: "What the last one said" },
  { title: "Choose", class: "column-narrow" },
  { title: "Redrive", hidden: true, class: "column-narrow" },
];

export function showDead(page) {
  page.title("Dead runs");
  const dead = new DeadRuns(page.signal);
  page.show(
    element("div", { class: "head" }, page.heading, dead.selectedButton, dead.allButton),
    element("p", { class: "soft" }, "These runs failed permanently. A redrive starts a run again with all of its retries. A lost run may already have done its work: check its target first."),
    element("search", { class: "filters" }, element("div", { class: "filter" }, element("label", { for: "team", class: "ear" }, "Team"), dead.team), dead.total),
    dead.list,
    dead.more,
  );
  const soon = gathered(() => dead.load(), GATHER_MS, page.signal);
  liveRuns({ signal: page.signal, onRun: (run) => (run.state === "dead" || dead.runs.has(run.run_id)) && soon(), onGap: soon });
}

class DeadRuns {
  constructor(signal) {
    this.signal = signal;
    this.runs = new Map();
    this.chosen = new Set();
    this.names = new Map();
    this.cursor = null;
    this.asked = 0;
    this.team = element("input", { type: "search", id: "team", placeholder: "Only of a team   /", autocomplete: "off" });
    this.team.addEventListener("change", () => this.load());
    this.total = element("p", { class: "soft", role: "status" });
    this.list = element("div", { class: "place" }, loading("dead runs"));
    this.more = element("button", { type: "button", hidden: true, on: { click: () => this.load({ cursor: this.cursor }) } }, "Show older dead runs");
    this.selectedButton = acting(element("button", { type: "button", hidden: true }), () => this.#redriveChosen());
    this.allButton = element("button", { type: "button", hidden: true, on: { click: () => this.#askForAll() } });
    this.table = table("Dead runs, newest first", COLUMNS);
    this.load();
  }

  async load({ cursor = null } = {}) {
    const mine = ++this.asked;
    try {
      const query = { state: "dead", team: this.team.value.trim(), limit: PAGE, cursor };
      const { body, staleSeconds } = await read("/v1/runs", { query, signal: this.signal });
      await this.#learnNames(body.items);
      if (mine !== this.asked || this.signal.aborted) return;
      if (cursor === null) this.runs.clear();
      for (const run of body.items) this.runs.set(run.run_id, run);
      this.cursor = body.next_cursor;
      this.#draw(staleSeconds);
    } catch (problem) {
      if (mine === this.asked && !this.signal.aborted) failed(this.list, problem, () => this.load());
    }
  }

  async #learnNames(runs) {
    const missing = [...new Set(runs.map((run) => run.job_id))].filter((id) => !this.names.has(id));
    for (const id of missing) {
      const job = await readNearby(jobPath(id), { signal: this.signal }).catch(() => null);
      this.names.set(id, job?.body.name ?? "a deleted job");
    }
  }

  #draw(staleSeconds) {
    for (const id of this.chosen) this.runs.has(id) || this.chosen.delete(id);
    const all = [...this.runs.values()];
    this.more.hidden = this.cursor === null;
    this.total.textContent = `${count(all.length, "dead run")}${this.cursor === null ? "" : ", and more"}`;
    if (all.length === 0) {
      const team = this.team.value.trim();
      this.list.replaceChildren(team ? empty(`Team ${team} has no dead runs.`, "Empty the field above to see those of all teams.") : empty("No dead runs.", "Every run of the cluster succeeded, or is still being tried. There is nothing to do here."));
    } else {
      redrawn(this.list, () => {
        this.table.body.replaceChildren(...all.map((run) => this.#row(run)));
        this.list.replaceChildren(...[staleness(staleSeconds), this.table.whole].filter(Boolean));
      });
    }
    this.#buttons();
  }

  #buttons() {
    this.selectedButton.hidden = this.chosen.size === 0;
    this.selectedButton.textContent = `Redrive ${count(this.chosen.size, "chosen run")}`;
    const scope = this.#scope();
    this.allButton.hidden = scope === null || this.runs.size < 2;
    if (scope !== null) this.allButton.textContent = `Redrive all of ${scope.words}`;
  }

  /** What "all" means: the API takes a team or a job. */
  #scope() {
    const team = this.team.value.trim();
    if (team) return { body: { team }, words: `team ${team}` };
    const all = [...this.runs.values()];
    const jobs = new Set(all.map((run) => run.job_id));
    const teams = new Set(all.map((run) => run.team));
    if (jobs.size === 1 && this.cursor === null) return { body: { job_id: all[0].job_id }, words: this.names.get(all[0].job_id) };
    return teams.size === 1 && this.cursor === null ? { body: { team: all[0].team }, words: `team ${all[0].team}` } : null;
  }

  #row(run) {
    const name = this.names.get(run.job_id);
    const choose = element("input", { type: "checkbox", checked: this.chosen.has(run.run_id), "aria-label": `Choose the run of ${name} due ${run.due_at}`, "data-key": `choose ${run.run_id}` });
    choose.addEventListener("change", () => {
      this.chosen[choose.checked ? "add" : "delete"](run.run_id);
      this.#buttons();
    });
    const again = element("button", { type: "button", class: "small", "data-key": `redrive ${run.run_id}`, "aria-label": `Redrive the run of ${name} due ${run.due_at}` }, "Redrive");
    acting(again, async () => {
      await this.#redrive(run);
      toast(`The run of ${name} is tried anew.`);
      await this.load();
    });
    return row(COLUMNS, [
      [element("a", { href: jobAddress(run.job_id), class: "job-name" }, name), element("span", { class: "soft" }, run.team)],
      element("a", { href: runAddress(run.run_id), "data-key": run.run_id }, timeElement(run.finished_at ?? run.due_at)),
      String(run.attempt),
      whyOf(run) ?? "–",
      element("label", { class: "press" }, choose),
      again,
    ]);
  }

  #redrive(run) {
    return write("POST", runPath(run.run_id, ":redrive"), {});
  }

  async #redriveChosen() {
    let done = 0;
    let refused = 0;
    for (const run of [...this.chosen].map((id) => this.runs.get(id)).filter(Boolean)) {
      try {
        await this.#redrive(run);
        done += 1;
      } catch (problem) {
        if (problem.status !== 404 && problem.status !== 409) throw problem;
        refused += 1;
      }
      this.chosen.delete(run.run_id);
    }
    toast(said(done, refused), refused ? "warn" : "good");
    await this.load();
  }

  #askForAll() {
    const scope = this.#scope();
    if (scope === null) return;
    confirmed({
      title: `Redrive all dead runs of ${scope.words}?`,
      words: "Each gets all of its attempts again, also those that are not shown here. This includes lost at-most-once runs, which may already have done their work.",
      verb: "Redrive all",
      act: async () => {
        let done = 0;
        let refused = 0;
        let cursor = null;
        for (let round = 0; round < ROUNDS_MAX; round += 1) {
          const answer = await write("POST", "/v1/runs:redrive", cursor ? { ...scope.body, cursor } : scope.body, { key: freshKey() });
          done += answer.redriven;
          refused += answer.refused;
          cursor = answer.next_cursor;
          if (!answer.remaining || cursor === null) break;
        }
        toast(said(done, refused), refused ? "warn" : "good");
        await this.load();
      },
    });
  }
}

function said(done, refused) {
  const rest = refused ? `; ${count(refused, "run")} could not be: see why at the run` : "";
  return `${count(done, "run is", "runs are")} tried anew${rest}.`;
}
