// One job: what it is, what comes next, how it went, and what can be done to it.

import { element, redrawn } from "./dom.js";
import { jobPath, preview, read } from "./api.js";
import { everySecond, gathered, now } from "./clock.js";
import { jobActions } from "./job_actions.js";
import { History } from "./history.js";
import { liveRuns } from "./live.js";
import { previewOf } from "./preview.js";
import { badge } from "./states.js";
import { empty, failed, loading, place, staleness } from "./view.js";
import { commandLine, count, countdown, refreshCountdowns, scheduleLines, timeElement } from "./words.js";

const GATHER_MS = 500;
const SETTLE_MS = 2500; // what the job's history adds up to follows its runs by a second or two

export function showJob(page) {
  page.title("Job");
  const top = element("div", { class: "place" }, page.heading, loading("the job"));
  const history = new History(page.id, page.signal);
  let coming = null;
  let settings = null;
  let version = null;
  let comingKey = null;

  async function load() {
    try {
      const { body: job, staleSeconds } = await read(jobPath(page.id), { signal: page.signal });
      page.title(job.name);
      const key = `${job.version} ${job.state} ${job.next_run_at === null}`;
      if (key !== comingKey || hasPassed(coming)) coming = comingCard(job, coming, page.signal);
      comingKey = key;
      if (version !== job.version) settings = settingsOf(job, settings?.open ?? false);
      version = job.version;
      redrawn(top, () => top.replaceChildren(...content(job, staleSeconds)));
    } catch (problem) {
      if (page.signal.aborted) return;
      if (problem.status !== 404) {
        failed(top, problem, load, page.heading);
        return;
      }
      page.title("No such job");
      redrawn(top, () => top.replaceChildren(page.heading, noSuchJob()));
    }
  }

  function content(job, staleSeconds) {
    const done = () => {
      load();
      history.reload();
    };
    return [
      element("p", { class: "crumbs" }, element("a", { href: "/ui" }, "Jobs"), ` / ${job.team}`),
      element("div", { class: "head" }, page.heading, jobActions(job, { changed: done, go: page.go })),
      staleness(staleSeconds),
      element("div", { class: "cards" }, factsCard(job, settings), coming),
    ].filter(Boolean);
  }

  page.show(top, history.whole);
  const again = () => {
    load();
    history.refresh();
  };
  const soon = gathered(again, GATHER_MS, page.signal);
  const later = gathered(load, SETTLE_MS, page.signal);
  liveRuns({
    query: { job_id: page.id },
    signal: page.signal,
    onRun: () => {
      soon();
      later();
    },
    onGap: again,
  });
  everySecond(() => refreshCountdowns(top), page.signal);
  load();
}

function noSuchJob() {
  const all = element("a", { href: "/ui" }, "All jobs");
  return empty("There is no job with this id.", "It may have been deleted; what is kept of its history is below.", all);
}

function factsCard(job, settings) {
  const stats = job.stats;
  const facts = [
    ["State", [badge(job.state), job.quarantine_reason || job.pause_reason ? element("span", { class: "soft" }, ` ${job.quarantine_reason ?? job.pause_reason}`) : null]],
    ["Next run", countdown(job.next_run_at)],
    ["Schedule", scheduleLines(job)],
    ["Time zone", job.tz],
    ["Target", targetWords(job.target)],
    ["Attempts", `${job.max_retries + 1}, each ${job.timeout_s} s at most`],
    ["Delivery", job.delivery.replaceAll("_", " ")],
    ["Priority", String(job.priority)],
    ["Overlap", job.overlap_policy.replaceAll("_", " ")],
    ["Runs", `${stats.runs.succeeded} succeeded, ${stats.runs.dead} dead, ${stats.runs.cancelled} cancelled`],
    ["Skipped", count(stats.ticks_skipped, "tick")],
    ["Last success", timeElement(stats.last_success?.at, { missing: "never" })],
    ["Last failure", timeElement(stats.last_failure?.at, { missing: "never" })],
  ];
  return element(
    "section",
    { class: "card", "aria-label": "About the job" },
    element("dl", { class: "facts" }, facts.map(([name, value]) => element("div", {}, element("dt", {}, name), element("dd", {}, value)))),
    settings,
  );
}

/** Made once a version, so that it stays open while the rest is drawn again. */
function settingsOf(job, open) {
  const { stats: _, next_run_at: __, ...definition } = job;
  const text = element("pre", { class: "json", tabindex: "0" }, JSON.stringify(definition, null, 2));
  return element("details", { open }, element("summary", { "data-key": "definition" }, "All settings"), text);
}

function targetWords(target) {
  const words = { http: `${target.method} ${target.url}`, container: target.image, command: commandLine(target.argv ?? []), noop: "does nothing" };
  return element("span", {}, `${target.type}: `, element("code", {}, words[target.type] ?? ""));
}

function hasPassed(card) {
  const first = card.querySelector(".ticks time");
  return first !== null && Date.parse(first.dateTime) < now();
}

/** A new card; until it has something to show it shows what the one `before` did. */
function comingCard(job, before, signal) {
  const load = async () => {
    if (job.state === "quarantined") return empty("The job is quarantined.", "It triggered an internal error and does not run until an admin releases it.");
    if (job.state === "paused") return empty("The job is paused.", "Resume it, and what is to come is shown here.");
    if (job.max_runs !== null && job.next_run_at === null) return empty("No more runs are scheduled.", `The job is limited to ${count(job.max_runs, "run")} (max_runs).`);
    return previewOf(await preview({ job_id: job.job_id, n: Math.min(10, job.max_runs ?? 10) }, signal));
  };
  return element("section", { class: "card", "aria-label": "What is to come" }, element("h2", {}, "What is to come"), place("what is to come", load, signal, before?.querySelector(".place")));
}
