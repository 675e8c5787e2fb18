// The job page: health and its explanation, details, next runs, history and actions.

import { element, keepFocus } from "../lib/dom.js";
import { jobPath, preview, read } from "../lib/api.js";
import { everySecond, coalesce, now } from "../lib/clock.js";
import { jobActions } from "../jobs/job_actions.js";
import { questionPanel, statusPanel } from "../jobs/explain_panels.js";
import { History } from "../jobs/history.js";
import { runUrl } from "../lib/urls.js";
import { liveRuns } from "../lib/live.js";
import { previewOf } from "../components/preview.js";
import { badge, healthBadge } from "../components/states.js";
import { empty, failed, loading, place, staleNotice } from "../components/view.js";
import { commandLine, count, countdown, duration, refreshCountdowns, scheduleLines, timeElement, wholeDuration } from "../lib/format.js";

const COALESCE_MS = 500;
const STATUS_FIELDS = ["stats", "next_run_at", "notification_failures", "health", "last_error"];
const STATS_LAG_MS = 2500; // Job statistics lag a second or two behind the runs.

export function showJob(page) {
  page.title("Job");
  const top = element("div", { class: "place" }, page.heading, loading("the job"));
  const status = statusPanel(page);
  const question = questionPanel(page);
  const history = new History(page.id, page.signal, question.explainRun);
  let nextRuns = null;
  let settings = null;
  let version = null;
  let statusKey = null;
  let nextRunsKey = null;
  let latestRequest = 0;

  async function load() {
    const requestId = ++latestRequest;
    try {
      const { body: job, staleSeconds } = await read(jobPath(page.id), { signal: page.signal });
      if (requestId !== latestRequest) return;
      page.title(job.name);
      const key = `${job.version} ${job.state} ${job.next_run_at === null}`;
      if (key !== nextRunsKey || hasPassed(nextRuns)) nextRuns = nextRunsCard(job, nextRuns, page.signal);
      nextRunsKey = key;
      if (version !== job.version) settings = settingsOf(job, settings?.open ?? false);
      version = job.version;
      const condition = `${job.version} ${job.state} ${job.health} ${job.last_error?.at}`;
      if (statusKey !== null && condition !== statusKey) status.refresh();
      statusKey = condition;
      keepFocus(top, () => top.replaceChildren(...content(job, staleSeconds)));
    } catch (problem) {
      if (requestId !== latestRequest || page.signal.aborted) return;
      if (problem.status !== 404) {
        failed(top, problem, load, page.heading);
        return;
      }
      page.title("Job not found");
      keepFocus(top, () => top.replaceChildren(page.heading, noSuchJob()));
    }
  }

  function content(job, staleSeconds) {
    const title = element("div", { class: "job-title" }, page.heading, healthBadge(job));
    const team = element("a", { href: `/ui/jobs?${new URLSearchParams({ team: job.team })}` }, job.team);
    const done = () => {
      load();
      status.refresh();
      history.reload();
    };
    return [
      element("p", { class: "crumbs" }, element("a", { href: "/ui/jobs" }, "Jobs"), " / ", team),
      element("div", { class: "head" }, title, jobActions(job, { changed: done, go: page.go })),
      staleNotice(staleSeconds),
      status.root,
      element("div", { class: "cards" }, factsCard(job, settings), nextRuns),
    ].filter(Boolean);
  }

  page.show(top, question.root, history.root);
  const refresh = () => {
    load();
    history.refresh();
  };
  const scheduleRefresh = coalesce(refresh, COALESCE_MS, page.signal);
  const loadWithStatus = () => {
    load();
    status.refresh();
  };
  const scheduleStatsLoad = coalesce(loadWithStatus, STATS_LAG_MS, page.signal);
  liveRuns({
    query: { job_id: page.id },
    signal: page.signal,
    onRun: () => {
      scheduleRefresh();
      scheduleStatsLoad();
    },
    onGap: refresh,
  });
  everySecond(() => refreshCountdowns(top), page.signal);
  loadWithStatus();
}

function noSuchJob() {
  const all = element("a", { href: "/ui/jobs" }, "All jobs");
  return empty("No job has this ID.", "It may have been deleted. Any remaining history is shown below.", all);
}

function factsCard(job, settings) {
  const stats = job.stats;
  const facts = [
    ["State", badge(job.state)],
    ["Next run", countdown(job.next_run_at)],
    ["Schedule", scheduleLines(job)],
    ["Schedule's time zone", job.tz],
    ["Target", describeTarget(job.target)],
    ...optionalFacts(job),
    ["Attempts", `up to ${job.max_retries + 1}, ${seconds(job.timeout_s)} timeout`],
    ["Delivery", job.delivery.replaceAll("_", " ")],
    ["Priority", String(job.priority)],
    ["Overlap", job.overlap_policy.replaceAll("_", " ")],
    ["Runs", `${stats.runs.succeeded} succeeded, ${stats.runs.dead} dead, ${stats.runs.cancelled} cancelled`],
    ["Skipped", count(stats.ticks_skipped, "tick")],
    ["Last success", runLink(stats.last_success, "success")],
    ["Last failure", runLink(stats.last_failure, "failure")],
    ...(job.last_error ? [["Last error", job.last_error.detail ?? job.last_error.reason.replaceAll("_", " ")]] : []),
    ...(job.notification_failures ?? []).map((failure) => [
      "Notification failed",
      element("span", { class: "text-bad" }, `${failure.destination}: ${failure.error} (${failure.retry_at ? "retrying" : "dropped"})`),
    ]),
  ];
  return element(
    "section",
    { class: "card", "aria-label": "Job details" },
    element("dl", { class: "facts" }, facts.map(([name, value]) => element("div", {}, element("dt", {}, name), element("dd", {}, value)))),
    settings,
  );
}

function runLink(ended, key) {
  if (!ended) return element("span", { class: "soft" }, "never");
  return element("a", { href: runUrl(ended.run_id), "data-key": key }, timeElement(ended.at));
}

function seconds(value) {
  return Number.isInteger(value) ? wholeDuration(value * 1000) : duration(value * 1000);
}

/** Create the settings panel. It is created once per job version, so that it stays open across redraws. */
function settingsOf(job, open) {
  const definition = Object.fromEntries(Object.entries(job).filter(([name]) => !STATUS_FIELDS.includes(name)));
  const text = element("pre", { class: "json", tabindex: "0" }, JSON.stringify(definition, null, 2));
  return element("details", { open }, element("summary", { "data-key": "definition" }, "All settings"), text);
}

/** Return the facts that most jobs do not have: placement, user and import source. */
function optionalFacts(job) {
  const tags = Object.entries(job.run_on).map(([name, value]) => `${name}=${value}`).join(", ");
  const nodes = `${job.all_nodes ? "all nodes" : "one node"}${tags && ` with ${tags}`}`;
  const facts = [["Runs on", (job.all_nodes || tags) && nodes], ["User", job.target.user], ["Imported from", job.source?.name]];
  facts.push(["Jitter", job.jitter_s && `up to ${seconds(job.jitter_s)}`]);
  return facts.filter(([, value]) => value);
}

function describeTarget(target) {
  const images = target.job_template?.spec?.template?.spec?.containers?.map((container) => container.image).join(", ");
  const descriptions = { http: `${target.method} ${target.url}`, grpc: `${target.address} ${target.rpc}`, kubernetes: `${images} in ${target.namespace}`, container: target.image, command: commandLine(target.argv ?? []), noop: "does nothing" };
  return element("span", { class: "job-target" }, `${target.type}: `, element("code", {}, descriptions[target.type] ?? String(Object.values(target)[1] ?? "")));
}

function hasPassed(card) {
  const first = card.querySelector(".ticks time");
  return first !== null && Date.parse(first.dateTime) < now();
}

/** Create the "Next runs" card. It shows the content of the `before` card while it loads. */
function nextRunsCard(job, before, signal) {
  const load = async () => {
    if (job.state === "quarantined") return empty("The job is quarantined.", "It triggered an internal error and does not run until an admin releases it.");
    if (job.state === "paused") return empty("The job is paused.", "Resume it to see its next runs.");
    if (job.max_runs !== null && job.next_run_at === null) return empty("No more runs are scheduled.", `The job is limited to ${count(job.max_runs, "run")} (max_runs).`);
    return previewOf(await preview({ job_id: job.job_id, n: Math.min(10, job.max_runs ?? 10) }, signal));
  };
  return element("section", { class: "card", "aria-label": "Next runs" }, element("h2", {}, "Next runs"), place("next runs", load, signal, before?.querySelector(".place")));
}
