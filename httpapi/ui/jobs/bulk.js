// Bulk actions on jobs: one dialog that counts the jobs, asks for confirmation, shows progress and lists the failures.

import { element } from "../lib/dom.js";
import { jobPath, LIST_LIMIT_MAX, Problem, read, write } from "../lib/api.js";
import { newIdempotencyKey } from "../lib/repeats.js";
import { leaving } from "../lib/token.js";
import { sleep } from "../lib/clock.js";
import { count } from "../lib/format.js";
import { jobUrl } from "../lib/urls.js";
import { toast } from "../components/dialogs.js";
import { errorNotice } from "../components/problems.js";
import { warningsOf } from "./job_actions.js";

const CONCURRENCY = 4;
const CHANGES_PER_REQUEST = 250;
const NAMES_SHOWN_MAX = 5;
const FAILURES_SHOWN_MAX = 50;
const THROTTLED_WAIT_MS = 1000;

/** `skips(job)` is true for a job that is left out, and `skipped` describes such jobs. An action with an `operation`
 * goes to /v1/changes, for many jobs at once. */
export const ACTIONS = [
  {
    verb: "Pause",
    done: "paused",
    role: "operator",
    message: "No runs are scheduled until you resume the jobs. Runs in progress continue.",
    hasReason: true,
    skips: (job) => job.state !== "active",
    skipped: "already paused or quarantined",
    operation: "pause_job",
  },
  {
    verb: "Resume",
    done: "resumed",
    role: "operator",
    message: "Each job continues with its next tick. The ticks of the pause are skipped.",
    skips: (job) => job.state !== "paused",
    skipped: "not paused",
    operation: "resume_job",
  },
  {
    verb: "Run",
    done: "triggered",
    role: "operator",
    message: "Each job gets one manual run now, even if it is paused.",
  },
  {
    verb: "Delete",
    done: "deleted",
    role: "editor",
    style: "danger",
    message: "This cannot be undone. No further runs will start. The history is kept until its retention period ends.",
    operation: "delete_job",
  },
];

/** Apply an action to `jobs`, or if that is null, to the jobs that match `query` before the user confirms, except
 * those whose IDs are in the set `excluded`. Resolves when the dialog closes: to true if any request was sent. */
export function bulkAction(action, { jobs, query, excluded, signal }) {
  const dialog = new BulkDialog(action);
  signal.addEventListener("abort", () => dialog.root.close());
  dialog.start(jobs, query, excluded);
  return new Promise((resolve) => dialog.root.addEventListener("close", () => resolve(dialog.hasStarted)));
}

class BulkDialog {
  hasStarted = false;
  #key = newIdempotencyKey(); // A retry reuses each job's key, so that it never starts a second run.
  #work = new AbortController();
  #reason = null;
  #succeeded = 0;
  #dropped = 0;
  #isEffective = true;

  constructor(action) {
    this.action = action;
    this.root = element("dialog", { "aria-labelledby": "bulk-title" });
    this.root.addEventListener("close", () => {
      this.#work.abort();
      this.root.remove();
    });
    // While requests are being sent, Escape stops them and the dialog shows how far they got.
    this.root.addEventListener("cancel", (event) => {
      if (!this.root.querySelector("progress")) return;
      event.preventDefault();
      this.#work.abort();
    });
    document.body.append(this.root);
    this.root.showModal();
  }

  async start(jobs, query, excluded) {
    try {
      this.#confirm(jobs ?? (await this.#findJobs(query, excluded)));
    } catch (problem) {
      if (this.root.open) this.#show("The jobs could not be listed", errorNotice(problem));
    }
  }

  /** Show a step. `submit` is {label, act} for its main button, and `leave` the same for its other button. */
  #show(title, content, { submit = null, leave = { label: "Close" } } = {}) {
    const close = element("button", { type: "button", on: { click: leave.act ?? (() => this.root.close()) } }, leave.label);
    const main = submit && element("button", { type: "submit", class: this.action.style ?? "primary" }, submit.label);
    const actions = element("div", { class: "actions" }, main, close);
    const form = element("form", {}, element("h2", { id: "bulk-title" }, title), content, actions);
    form.addEventListener("submit", (event) => {
      event.preventDefault();
      submit?.act();
    });
    this.root.replaceChildren(form);
    (form.querySelector("input") ?? close).focus();
  }

  async #findJobs(query, excluded) {
    const [jobs, status] = [new Map(), element("p", {}, "Searching…")];
    this.#show("Counting the matching jobs", status, { leave: { label: "Cancel" } });
    let cursor;
    do {
      const { body } = await read("/v1/job-summaries", { query: { ...query, limit: LIST_LIMIT_MAX, cursor }, signal: this.#work.signal });
      for (const { job_id, name, state } of body.items) if (!excluded.has(job_id)) jobs.set(job_id, { job_id, name, state });
      status.textContent = `${count(jobs.size, "job")} so far…`;
      cursor = body.next_cursor;
    } while (cursor !== null);
    return [...jobs.values()];
  }

  #confirm(selected) {
    const { verb, message, hasReason, skips, skipped } = this.action;
    const jobs = selected.filter((job) => !skips?.(job));
    const left = selected.length - jobs.length;
    const note = left > 0 && element("p", { class: "soft" }, `Skipping ${count(left, "job that is", "jobs that are")} ${skipped}.`);
    if (jobs.length === 0) return this.#show(`No jobs to ${verb.toLowerCase()}`, note);
    const others = jobs.length > NAMES_SHOWN_MAX ? ` and ${(jobs.length - NAMES_SHOWN_MAX).toLocaleString("en-GB")} more` : "";
    const names = element("p", { class: "names" }, jobs.slice(0, NAMES_SHOWN_MAX).map((job) => job.name).join(", "), others);
    const input = element("input", { id: "bulk-reason", type: "text", maxlength: 500, autocomplete: "off" });
    const reason = hasReason && [element("label", { for: input.id }, "Reason (optional, visible to other users)"), input];
    const label = `${verb} ${count(jobs.length, "job")}`;
    const act = () => {
      this.#reason = input.value.trim();
      this.#apply(jobs);
    };
    const buttons = { submit: { label, act }, leave: { label: "Go back" } };
    return this.#show(`${label}?`, [names, element("p", {}, message), note, reason], buttons);
  }

  async #apply(jobs) {
    this.hasStarted = true;
    const work = (this.#work = new AbortController());
    const progress = element("progress", { max: jobs.length, value: 0, "aria-label": "Progress" });
    const status = element("p", {}, "Starting…");
    const leave = { label: "Stop", act: () => work.abort() };
    this.#show(`${this.action.verb} ${count(jobs.length, "job")}`, [progress, status], { leave });
    const failures = [];
    let next = 0;
    const sendAll = async () => {
      while (next < jobs.length && !work.signal.aborted) {
        const batch = jobs.slice(next, next + (this.action.operation ? CHANGES_PER_REQUEST : 1));
        next += batch.length;
        const results = await this.#send(batch, work.signal).catch((problem) => batch.map(() => ({ problem })));
        for (const [index, { problem, effective, dropped_runs }] of results.entries()) {
          if (problem) {
            failures.push({ job: batch[index], problem });
            if ([0, 401].includes(problem.status) || problem.isNoQuorum) work.abort(); // The other jobs would fail too.
          } else {
            this.#succeeded += 1;
            this.#dropped += dropped_runs ?? 0;
            this.#isEffective &&= effective !== false;
          }
        }
        progress.value += batch.length;
        status.textContent = `${progress.value} of ${jobs.length}${failures.length ? `, ${failures.length} failed` : ""}`;
      }
    };
    addEventListener("beforeunload", (event) => event.preventDefault(), { signal: AbortSignal.any([work.signal, leaving]) });
    await Promise.all(Array.from({ length: CONCURRENCY }, sendAll));
    work.abort();
    this.#report(failures, jobs.slice(next));
  }

  /** Return a result for each job. A request in flight is never aborted, so that it is known what happened to every job. */
  async #send(jobs, signal) {
    try {
      return this.action.operation ? await this.#change(jobs) : [await this.#run(jobs[0])];
    } catch (problem) {
      if (problem.status !== 429) throw problem;
      await sleep(THROTTLED_WAIT_MS, signal).catch(() => {});
      if (signal.aborted) throw problem;
      return this.#send(jobs, signal);
    }
  }

  #run({ job_id }) {
    return write("POST", jobPath(job_id, ":run"), {}, { key: `${this.#key}-${job_id}` });
  }

  async #change(jobs) {
    const { operation } = this.action;
    const body = this.#reason ? { reason: this.#reason } : {};
    const { results } = await write("POST", "/v1/changes", { changes: jobs.map(({ job_id }) => ({ operation, job_id, body })) });
    return results.map(({ problem, ...result }) => {
      const isDone = !problem || (operation === "delete_job" && problem.status === 404);
      return isDone ? result : { problem: new Problem(problem) };
    });
  }

  #report(failures, untouched) {
    const parts = [`${count(this.#succeeded, "job")} ${this.action.done}`];
    if (failures.length) parts.push(`${failures.length} failed`);
    if (untouched.length) parts.push(`${untouched.length} not attempted`);
    const [summary, rest] = [parts.join(", "), [...failures.map(({ job }) => job), ...untouched]];
    const warning = warningsOf({ effective: this.#isEffective, dropped_runs: this.#dropped });
    if (rest.length === 0 || !this.root.open) {
      toast(`${summary}.${warning}`, rest.length ? "bad" : warning ? "warn" : "good");
      this.root.close();
      return;
    }
    const item = ({ job, problem }) => element("li", {}, element("a", { href: jobUrl(job.job_id) }, job.name), `: ${problem.message}`);
    const content = [
      failures.length > 0 && element("ul", { class: "failures", role: "alert" }, failures.slice(0, FAILURES_SHOWN_MAX).map(item)),
      failures.length > FAILURES_SHOWN_MAX && element("p", { class: "soft" }, `The first ${FAILURES_SHOWN_MAX} failures are shown.`),
      failures.some(({ problem }) => problem.outcome === "indefinite") &&
        element("p", {}, "Some of the failed changes may have been applied. It is safe to retry."),
      warning && element("p", {}, warning),
    ];
    const label = `${failures.length ? "Retry" : "Continue with"} ${count(rest.length, "job")}`;
    this.#show(summary, content, { submit: { label, act: () => this.#apply(rest) } });
  }
}
