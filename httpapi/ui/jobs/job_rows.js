// Rows of the job list. A row loads its recent outcomes when it scrolls into view or its job changes.
// Only a few rows load at a time.

import { element } from "../lib/dom.js";
import { jobUrl } from "../lib/urls.js";
import { jobPath, readLocal } from "../lib/api.js";
import { sleep } from "../lib/clock.js";
import { healthBadge } from "../components/states.js";
import { strip, STRIP_RUNS } from "../components/strip.js";
import { row, table } from "../components/table.js";
import { count, countdown, scheduleLines } from "../lib/format.js";

const MAX_CONCURRENT_LOADS = 3;
const STATS_LAG_MS = 700; // Job statistics lag slightly behind the runs.
const COLUMNS = [
  { title: "Job", class: "column-name" },
  { title: "Schedule", class: "column-schedule" },
  { title: "State", class: "column-state" },
  { title: "Next run", class: "column-next" },
  { title: "Recent runs", class: "column-strip" },
];

export class JobRows {
  constructor(signal) {
    this.signal = signal;
    this.rows = new Map();
    this.visible = new Set();
    this.pending = new Set();
    this.loading = 0;
    const created = table("Jobs", COLUMNS);
    this.root = created.root;
    this.body = created.body;
    this.observer = new IntersectionObserver((entries) => entries.forEach((entry) => this.#onVisibilityChange(entry)), { rootMargin: "100px" });
    signal.addEventListener("abort", () => this.observer.disconnect());
  }

  get size() {
    return this.rows.size;
  }

  show(jobs, { append }) {
    if (!append) {
      this.observer.disconnect();
      this.visible.clear();
      const before = this.rows;
      this.rows = new Map();
      for (const job of jobs) this.rows.set(job.job_id, before.get(job.job_id) ?? this.#row(job));
      this.body.replaceChildren(...this.rows.values());
    } else {
      for (const job of jobs) this.rows.has(job.job_id) || this.body.append(this.#put(job.job_id, this.#row(job)));
    }
    for (const job of jobs) {
      this.#fill(this.rows.get(job.job_id), job);
      this.observer.observe(this.rows.get(job.job_id));
    }
  }

  /** Refresh a job's row after one of its runs changed. Returns false if the job is not listed. */
  runChanged(id) {
    if (!this.rows.has(id)) return false;
    if (this.visible.has(id)) this.#queueRefresh(id, { delayed: true });
    return true;
  }

  #put(id, node) {
    this.rows.set(id, node);
    return node;
  }

  #row(job) {
    const created = row(COLUMNS, [[], [], [], [], element("span", { class: "strip-place" })]);
    created.dataset.job = job.job_id;
    return created;
  }

  #fill(created, job) {
    const [name, schedule, state, next] = created.querySelectorAll(".cell");
    const link = name.querySelector("a") ?? element("a", { class: "job-name", href: jobUrl(job.job_id) });
    link.textContent = job.name;
    const where = element("span", { class: "soft" }, `${job.team} · ${job.target.type}`);
    if (!link.isConnected) name.replaceChildren(link, where);
    else name.lastElementChild.replaceWith(where);
    const zone = job.schedule === null || job.tz === "UTC" ? "" : job.tz;
    schedule.replaceChildren(...scheduleLines(job), element("span", { class: "soft" }, zone));
    state.replaceChildren(healthBadge(job));
    if (job.stats.consecutive_failures > 0) state.append(element("span", { class: "text-bad" }, count(job.stats.consecutive_failures, "consecutive failure")));
    next.replaceChildren(countdown(job.next_run_at));
  }

  #onVisibilityChange(entry) {
    const id = entry.target.dataset.job;
    if (!entry.isIntersecting) {
      this.visible.delete(id);
    } else if (!this.visible.has(id)) {
      this.visible.add(id);
      this.#queueRefresh(id, { delayed: false });
    }
  }

  #queueRefresh(id, { delayed }) {
    if (this.pending.has(id)) return;
    this.pending.add(id);
    if (delayed) sleep(STATS_LAG_MS, this.signal).then(() => this.#processQueue(), () => {});
    else this.#processQueue();
  }

  async #processQueue() {
    if (this.loading >= MAX_CONCURRENT_LOADS || this.signal.aborted) return;
    const [id] = this.pending;
    if (id === undefined) return;
    this.pending.delete(id);
    this.loading += 1;
    try {
      await this.#refresh(id);
    } catch {
      // Keep the old content. The connection indicator already shows that the node is unreachable.
    } finally {
      this.loading -= 1;
      this.#processQueue();
    }
  }

  async #refresh(id) {
    const [job, runs] = await Promise.all([
      readLocal(jobPath(id), { signal: this.signal }),
      readLocal(jobPath(id, "/runs"), { query: { limit: STRIP_RUNS + 5 }, signal: this.signal }),
    ]);
    const created = this.rows.get(id);
    if (!created) return;
    this.#fill(created, job.body);
    created.querySelector(".strip-place").replaceChildren(strip(runs.body.items));
  }
}
