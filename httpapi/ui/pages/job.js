// The job page: health and its explanation, details, next runs, history and actions.

import { element, keepFocus, redraw } from "../lib/dom.js";
import { jobPath, preview, read } from "../lib/api.js";
import { coalesce, now } from "../lib/clock.js";
import { jobActions } from "../jobs/job_actions.js";
import { questionPanel, statusPanel } from "../jobs/explain_panels.js";
import { History } from "../jobs/history.js";
import { missedTicksOf } from "../jobs/missed_ticks.js";
import { remedyButtons } from "../jobs/remedies.js";
import { versionsPanel } from "../jobs/versions.js";
import { pageUrl, runUrl } from "../lib/urls.js";
import { identity } from "../lib/identity.js";
import { formatJson } from "../lib/json.js";
import { liveRuns } from "../lib/live.js";
import { previewOf } from "../components/preview.js";
import { badge, healthBadge } from "../components/states.js";
import { empty, failed, loading, place, staleNotice } from "../components/view.js";
import { count, countdown, duration, scheduleLines, splitScript, timeElement, wholeDuration } from "../lib/format.js";

const COALESCE_MS = 500;
const NEXT_RUNS = 5;
const STATUS_FIELDS = ["stats", "next_run_at", "next_tick_at", "runs_used", "finished", "previous_success_due_at", "notification_failures", "health", "last_error"];
const STATS_LAG_MS = 2500; // Job statistics lag a second or two behind the runs.

export function showJob(page) {
  page.title("Job");
  const top = element("div", { class: "place" }, page.heading, loading("the job"));
  let ownTeam;
  const handlers = { changed, go: page.go, team: () => ownTeam };
  const buttonOf = remedyButtons(page.id, handlers);
  const status = statusPanel(page, buttonOf);
  const question = questionPanel(page, buttonOf);
  const facts = element("dl", { class: "facts" });
  const detailsHeading = element("h2", {}, "Details");
  const details = element("section", { class: "card", "aria-label": "Job details" });
  const cards = element("div", { class: "cards job-cards", hidden: true });
  const history = new History(page.id, page.signal, question.explainRun);
  const versions = versionsPanel(page, changed);
  let nextRuns = null;
  let settings = null;
  let settingsKey = null;
  let statusKey = null;
  let nextRunsKey = null;
  let latestRequest = 0;

  async function load() {
    const requestId = ++latestRequest;
    try {
      const { body: job, staleSeconds } = await read(jobPath(page.id), { signal: page.signal });
      if (requestId !== latestRequest) return;
      page.title(job.name);
      ownTeam = job.team;
      const key = `${job.version} ${job.state} ${job.next_run_at}`;
      if (key !== nextRunsKey || hasPassed(nextRuns)) nextRuns = nextRunsCard(job, nextRuns, page.signal);
      nextRunsKey = key;
      if (settingsKey !== job.version) settings = settingsOf(job, settings?.open ?? false);
      settingsKey = job.version;
      versions.show(job);
      const condition = `${job.version} ${job.state} ${job.health} ${job.last_error?.at}`;
      if (statusKey !== null && condition !== statusKey) status.refresh();
      statusKey = condition;
      redraw(facts, factsOf(job));
      redraw(details, [detailsHeading, facts, settings]);
      redraw(cards, [details, nextRuns]);
      cards.hidden = false;
      keepFocus(top, () => drawTop(job, staleSeconds));
    } catch (problem) {
      if (requestId !== latestRequest || page.signal.aborted) return;
      if (problem.status !== 404) {
        failed(top, problem, load, page.heading);
        return;
      }
      const last = await lastRunOf(page);
      if (requestId !== latestRequest || page.signal.aborted) return;
      page.title(last?.job_name ?? "Job not found");
      cards.hidden = versions.root.hidden = true;
      keepFocus(top, () => top.replaceChildren(page.heading, last ? removedJob(last) : noSuchJob()));
    }
  }

  function drawTop(job, staleSeconds) {
    const title = element("div", { class: "job-title" }, page.heading, healthBadge(job));
    const team = element("a", { href: pageUrl("/ui/jobs", { team: job.team }) }, job.team);
    const crumbs = element("p", { class: "crumbs" }, element("a", { href: "/ui/jobs" }, "Jobs"), " / ", team);
    const head = element("div", { class: "head" }, title, jobActions(job, handlers));
    top.replaceChildren(...[crumbs, head, aboutOf(job), staleNotice(staleSeconds), status.root, missedTicksOf(job, buttonOf)].filter(Boolean));
  }

  function changed() {
    load();
    status.refresh();
    question.refresh();
    history.reload();
  }

  page.show(top, question.root, element("div", { class: "place job-body" }, cards, history.root), versions.root);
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
    onGap: () => {
      refresh();
      scheduleStatsLoad();
    },
  });
  loadWithStatus();
}

/** Return the job's description and a link to its runbook, or null if it has neither. */
function aboutOf({ description, runbook_url: url }) {
  const attributes = { href: url, target: "_blank", rel: "noopener noreferrer", title: url, "data-key": "runbook" };
  const link = /^https?:/i.test(url ?? "") && element("a", attributes, "Runbook");
  return description || link ? element("p", { class: "job-about" }, [description, description && link && " ", link].filter(Boolean)) : null;
}

async function lastRunOf({ id, signal }) {
  const found = await read(jobPath(id, "/runs"), { query: { limit: 1 }, signal }).catch(() => null);
  return found?.body.items[0] ?? null;
}

/** A task's call deletes its job when it ends, so this is the usual page of one. */
function removedJob(run) {
  const last = element("a", { href: runUrl(run.run_id) }, "Its last run");
  return empty("This job has finished or was deleted.", element("p", {}, last, " ", badge(run.state)));
}

function noSuchJob() {
  const all = element("a", { href: "/ui/jobs" }, "All jobs");
  if (identity()?.team) return empty(`No job of team ${identity().team} has this ID.`, "It was deleted, or belongs to another team.", all);
  return empty("No job has this ID.", "It may have been deleted. Any remaining history is shown below.", all);
}

function factsOf(job) {
  const stats = job.stats;
  const lastError = job.last_error?.detail ?? job.last_error?.reason.replaceAll("_", " ");
  const facts = [
    ["State", badge(job.state)],
    ["Next run", countdown(job.next_run_at)],
    ["Schedule", scheduleLines(job)],
    ["Schedule's time zone", job.tz],
    ...optionalFacts(job),
    ["Attempts", job.max_retries ? `up to ${job.max_retries + 1}` : "1"],
    ["Timeout", seconds(job.timeout_s)],
    ["Delivery", job.delivery.replaceAll("_", " ")],
    ["Priority", String(job.priority)],
    ["Overlap", job.overlap_policy.replaceAll("_", " ")],
    ["Runs", `${stats.runs.succeeded} succeeded, ${stats.runs.dead} dead, ${stats.runs.cancelled} cancelled`],
    ["Skipped", count(stats.ticks_skipped, "tick")],
    ["Last success", runLink(stats.last_success, "success")],
    ["Last failure", runLink(stats.last_failure, "failure")],
    ...(job.last_error ? [["Last error", element("span", { class: "job-error" }, lastError)]] : []),
    ["Target", describeTarget(job.target)],
    ...(job.notification_failures ?? []).map((failure) => [
      "Notification failed",
      element("span", { class: "text-bad" }, `${failure.destination}: ${failure.error} (${failure.retry_at ? "retrying" : "dropped"})`),
    ]),
  ];
  return facts.map(([name, value]) => element("div", {}, element("dt", {}, name), element("dd", {}, value)));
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
  const text = element("pre", { class: "json", tabindex: "0" }, formatJson(definition));
  return element("details", { open }, element("summary", { "data-key": "definition" }, "All settings"), text);
}

function sourceOf({ source }) {
  return source?.name.startsWith("files:") ? `${source.keys[0]} in ${source.name.slice("files:".length)}` : source?.name;
}

/** Return the facts that most jobs do not have: placement, user, group, source, run limit, jitter and labels. */
function optionalFacts(job) {
  const tags = Object.entries(job.run_on).map(([name, value]) => `${name}=${value}`).join(", ");
  const nodes = `${job.all_nodes ? "all nodes" : "one node"}${tags && ` with ${tags}`}`;
  const facts = [["Runs on", (job.all_nodes || tags) && nodes], ["User", job.target.user]];
  facts.push(["Application", job.target.application && element("a", { href: pageUrl("/ui/tasks", { q: job.target.application, team: job.team }) }, job.target.application)]);
  facts.push(["Group", job.group && element("a", { href: pageUrl("/ui/groups", { team: job.team }) }, job.group)]);
  facts.push(["Source", job.source && element("span", { class: "job-source" }, sourceOf(job))]);
  facts.push(["Runs used", job.max_runs && `${job.runs_used} of ${job.max_runs}`]);
  facts.push(["Jitter", job.jitter_s && `up to ${seconds(job.jitter_s)}`]);
  const labels = Object.entries(job.labels).map(([name, value]) => `${name}=${value}`);
  const chips = labels.map((label) => element("a", { class: "chip", href: pageUrl("/ui/jobs", { label }), title: label }, label));
  facts.push(["Labels", chips.length && element("span", { class: "chips" }, chips)]);
  return facts.filter(([, value]) => value);
}

function describeTarget(target) {
  const images = target.job_template?.spec?.template?.spec?.containers?.map((container) => container.image).join(", ");
  const [command, script] = splitScript(target.argv ?? []);
  const descriptions = { http: `${target.method} ${target.url}`, grpc: `${target.address} ${target.rpc}`, kubernetes: `${images} in ${target.namespace}`, container: target.image, task: target.task, command, noop: "does nothing" };
  const description = element("code", {}, descriptions[target.type] ?? String(Object.values(target)[1] ?? ""));
  const block = target.type === "command" && script && element("pre", { class: "json", tabindex: "0" }, script);
  return element("div", { class: "job-target" }, `${target.type}: `, description, block);
}

function hasPassed(card) {
  const first = card.querySelector(".ticks time");
  return first !== null && Date.parse(first.dateTime) < now();
}

/** Create the "Next runs" card. It shows the content of the `before` card while it loads. */
function nextRunsCard(job, before, signal) {
  const load = async () => {
    if (job.state === "quarantined") return empty("The job is quarantined.", "It triggered an internal error and does not run until an admin releases it.");
    if (job.state === "paused") return empty("The job is paused.", job.paused_until ? element("span", {}, "It resumes by itself at ", timeElement(job.paused_until), ".") : "Resume it to see its next runs.");
    if (job.max_runs !== null && job.next_run_at === null) return empty("No more runs are scheduled.", `The job is limited to ${count(job.max_runs, "run")} (max_runs).`);
    return previewOf(await preview({ job_id: job.job_id, n: NEXT_RUNS }, signal));
  };
  return element("section", { class: "card", "aria-label": "Next runs" }, element("h2", {}, "Next runs"), place("next runs", load, signal, before?.querySelector(".place")));
}
