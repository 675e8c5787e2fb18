// The home page: what is failing, what is running, recent activity, coming load and the cluster's health.

import { element, redraw } from "../lib/dom.js";
import { read, readLocal } from "../lib/api.js";
import { now } from "../lib/clock.js";
import { count, durationElement, localizeTimes, wholeDuration } from "../lib/format.js";
import { may } from "../lib/identity.js";
import { showPolled } from "../lib/polling.js";
import { jobUrl, pageUrl, runUrl } from "../lib/urls.js";
import { activityCharts } from "../components/activity.js";
import { clockTime, forecastChart, minuteUrl } from "../components/forecast.js";
import { findingNotice, readVerdict } from "../components/explanation.js";
import { BANNER_CODES, showBanners } from "../components/cluster_banner.js";
import { badge, healthBadge } from "../components/states.js";
import { teamFilterBar } from "../components/team_filter.js";
import { verificationPanel } from "../components/verification.js";
import { empty, staleNotice } from "../components/view.js";

const POLL_MS = 5000;
const FORECAST_POLL_MS = 30000;
const JOBS_SHOWN_MAX = 8;
const RUNS_SHOWN_MAX = 6;
const FINDINGS_SHOWN_MAX = 3;
const SHOWN_ELSEWHERE = [...BANNER_CODES, "destination_unavailable", "jobs_late"];
const LATE_CODES = ["tick_overdue", "cluster_behind", "started_late"];
const UNHEALTHY = ["failing", "late", "quarantined"];
const PERIOD = { name: "period", label: "Period", type: "select", options: [["", "Last hour"], ["24h", "Last 24 hours"]] };

export function showOverview(page) {
  page.title("Overview");
  const filters = teamFilterBar(page, [PERIOD], () => {
    verification.reset();
    content.reload();
  });
  const team = () => filters.values().team;
  const [notices, tiles, attention] = ["place", "tiles", "card"].map((name) => element("div", { class: name }));
  const running = element("div", { class: "card" });
  const charts = activityCharts(page, team);
  const load = forecastChart({ title: "Next 24 hours", signal: page.signal, onPick: (at) => page.go(minuteUrl(at, team())) });
  const peaks = element("span", { class: "soft" });
  load.root.firstChild.firstChild.after(peaks);
  const lower = element("div", { class: "overview-lower" }, load.root, running);
  const verification = verificationPanel(page, () => ({ team: team() }));
  let overview = null;
  let forecast = null;
  let forecastRequest = { key: null, at: 0 };

  /** The forecast can take seconds in a large cluster, so the page never waits for it. */
  async function refreshForecast() {
    const key = `${overview.team} ${overview.jobs.total} ${Math.floor(now() / 60000)}`;
    if (key === forecastRequest.key && now() - forecastRequest.at < FORECAST_POLL_MS) return;
    if (forecast?.team !== overview.team) forecast = null;
    const request = (forecastRequest = { key, at: now() });
    const answer = await readLocal("/v1/forecast", { query: { team: team() }, signal: page.signal }).catch(() => null);
    if (request !== forecastRequest || page.signal.aborted) return;
    forecast = answer?.body ?? null;
    if (forecast !== null) load.update(forecast);
    drawSummary();
  }

  function drawSummary() {
    load.root.hidden = forecast === null;
    redraw(tiles, tilesOf(overview, forecast, team()));
    const peak = forecast?.peak_24h;
    const text = peak && `Peak: ${peakSize(forecast, peak)} at ${clockTime(peak.at)}`;
    redraw(peaks, [peak ? element("a", { href: minuteUrl(peak.at, team()), "data-key": "peak" }, text) : null]);
  }

  function draw({ body, staleSeconds, verdict }) {
    overview = { ...body, verdict };
    showBanners(overview.cluster);
    const findings = verdict.causes.filter(({ code }) => !SHOWN_ELSEWHERE.includes(code)).slice(0, FINDINGS_SHOWN_MAX);
    redraw(notices, [staleNotice(staleSeconds), ...findings.map(findingNotice)]);
    notices.hidden = staleSeconds === 0 && findings.length === 0;
    refreshForecast();
    drawSummary();
    const isInUse = overview.jobs.total > 0 || overview.total.succeeded > 0; // The calls of tasks delete themselves.
    redraw(attention, isInUse ? attentionOf(overview, team()) : [firstSteps(overview)]);
    attention.className = isInUse ? "card attention" : "";
    if (!isInUse) return [notices, tiles, attention];
    charts.update(overview);
    redraw(running, runningOf(overview, team()));
    return [notices, tiles, attention, charts.root, lower, verification.root];
  }

  const fetchData = async (signal) => ({
    ...(await read("/v1/overview", { query: filters.values(), signal })),
    verdict: await readVerdict({ team: team() }, signal),
  });
  const content = showPolled(page, { subject: "the overview", intervalMs: POLL_MS, fetchData, draw, controls: filters.root });
}

const number = (value) => value.toLocaleString("en-GB");
const peakSize = (forecast, peak) => `${forecast.is_estimate ? "~" : ""}${count(peak.runs, "run")}`;
const runningCount = (overview) => `${number(overview.running)}${overview.has_more_running ? "+" : ""}`;

function tile(label, value, note, href, tone = null) {
  const parts = [element("span", { class: "soft" }, label), element("strong", {}, value), element("span", { class: "soft" }, note)];
  return element("a", { class: tone ? `tile tile-alert tone-${tone}` : "tile", href, "data-key": label }, parts);
}

/** Return the numbers of jobs by health, in which all unhealthy calls of a task count as one. */
function jobCounts({ jobs, unhealthy_tasks: tasks }) {
  const counts = { ...jobs };
  for (const { health, calls } of tasks) counts[health] -= calls - 1;
  return counts;
}

function tilesOf(overview, forecast, team) {
  const [jobs, queued] = [jobCounts(overview), overview.queued];
  const isOnlyTasks = (health) => jobs[health] > 0 && jobs[health] === overview.unhealthy_tasks.filter((task) => task.health === health).length;
  const jobsUrl = (health) => (isOnlyTasks(health) ? pageUrl("/ui/tasks", { team }) : pageUrl("/ui/jobs", { health, team, finished: "any" }));
  const runsUrl = (state) => pageUrl("/ui/runs", { state, team });
  const peak = forecast?.peak_1h;
  return [
    tile("Failing", number(jobs.failing), `of ${count(jobs.total, "job")}`, jobsUrl("failing"), jobs.failing ? "bad" : null),
    tile("Late", number(jobs.late), jobs.late === 1 ? "job" : "jobs", jobsUrl("late"), jobs.late ? "warn" : null),
    tile("Running", runningCount(overview), "now", runsUrl("running")),
    tile("Queued", queued === null ? "–" : number(queued), queued === null ? "too many to count" : "now", runsUrl("queued")),
    peak
      ? tile("Peak next 1 h", peakSize(forecast, peak), `at ${clockTime(peak.at)}`, minuteUrl(peak.at, team))
      : tile("Peak next 1 h", "–", forecast ? "no starts" : "not known yet", pageUrl("/ui/upcoming", { team })),
    clusterTile(overview),
  ];
}

function clusterTile({ cluster: { nodes }, verdict: { severity, causes } }) {
  const live = nodes.filter((node) => node.live).length;
  const status = severity === "ok" ? "Healthy" : count(causes.filter((one) => one.severity === severity).length, severity);
  const tone = { error: "bad", warning: "warn" }[severity];
  return tile("Cluster", status, `${live}/${count(nodes.length, "node")} up`, "/ui/cluster", tone);
}

function attentionOf(overview, team) {
  const { unhealthy_jobs: unhealthy, unhealthy_tasks: tasks, unavailable_destinations: outages, dead, cluster } = overview;
  const jobs = jobCounts(overview);
  const link = (health, text) => element("a", { href: pageUrl("/ui/jobs", { health, team, finished: "any" }), "data-key": `jobs ${health}` }, text);
  const others = ["quarantined", "paused", "new", "healthy"].filter((health) => jobs[health]);
  const counts = element(
    "span",
    { class: "soft counts" },
    dead ? element("a", { href: pageUrl("/ui/dead", { team }), "data-key": "dead" }, count(dead, "dead run")) : null,
    others.map((health) => link(health, health === "new" ? `${count(jobs.new, "job")} without a success` : count(jobs[health], `${health} job`))),
  );
  const total = UNHEALTHY.reduce((sum, health) => sum + jobs[health], 0);
  if (total === 0 && outages.length === 0) {
    const missed = overview.total.missed_ticks ?? 0;
    const [, title, status] = [
      [!cluster.quorum, "No job can start without a quorum"],
      [cluster.pause, "No job starts while the cluster is paused"],
      [missed, `${count(missed, "tick was", "ticks were")} missed and skipped in this period`],
      [overview.verdict.findings.some(({ code }) => LATE_CODES.includes(code)), "Runs start late"],
      [true, "Nothing is failing or late", badge("succeeded", "OK")],
    ].find(([applies]) => applies);
    return [element("div", { class: "card-head" }, element("h2", {}, title, status), counts)];
  }
  const shown = [...tasks, ...unhealthy].slice(0, JOBS_SHOWN_MAX);
  const more = UNHEALTHY.map((health) => [health, jobs[health] - shown.filter((job) => job.health === health).length]);
  const title = outages.length && !shown.length ? `${count(outages.length, "destination is", "destinations are")} unavailable` : `${count(total, "job needs", "jobs need")} attention`;
  return [
    element("div", { class: "card-head" }, element("h2", {}, title), counts),
    element("ul", { class: "rows" }, outages.map(outageRow), shown.map((one) => (one.job_id ? unhealthyRow(one) : taskRow(one)))),
    total > shown.length
      ? element("p", { class: "counts" }, more.map(([health, rest]) => rest > 0 && link(health, shown.length ? `${number(rest)} more ${health}` : count(rest, `${health} job`))))
      : null,
  ];
}

function outageRow({ team, destination, error, waiting_runs: waiting, since_at: since }) {
  const cause = `${count(waiting, "run waits", "runs wait")}: ${error}`;
  return element(
    "li",
    { class: "unhealthy" },
    element("span", {}, badge("dead", "down")),
    element("a", { href: pageUrl("/ui/runs", { state: "queued", team }), class: "job-name", "data-key": `${team} ${destination}` }, destination),
    element("span", { class: "soft" }, team),
    element("span", { class: "unhealthy-cause", title: cause }, cause),
    element("span", { class: "soft" }, ago(since)),
  );
}

function taskRow({ team, application, task, health, calls, last_failure: failure }) {
  const error = health === "failing" ? failure : null;
  const cause = error ? `${count(calls, "call")}: ${error.error}` : `${count(calls, "call waits", "calls wait")} for a task worker`;
  return element(
    "li",
    { class: "unhealthy" },
    element("span", {}, badge(health)),
    element("a", { href: pageUrl("/ui/tasks", { team, q: application }), class: "job-name", "data-key": `${team} ${application} ${task} ${health}` }, `${application}.${task}`),
    element("span", { class: "soft" }, team),
    element("span", { class: "unhealthy-cause", title: cause }, cause),
    element("span", { class: "soft" }, error ? ago(error.at) : ""),
  );
}

function unhealthyRow(job) {
  const error = job.last_error;
  const cause = localizeTimes(error?.detail || error?.reason || "");
  return element(
    "li",
    { class: "unhealthy" },
    element("span", {}, healthBadge(job)),
    element("a", { href: jobUrl(job.job_id), class: "job-name", "data-key": job.job_id }, job.name),
    element("span", { class: "soft" }, job.team),
    element("span", { class: "unhealthy-cause", title: cause }, cause),
    element("span", { class: "soft" }, error ? ago(error.at) : ""),
  );
}

/** Round to minutes, so that a refresh rarely redraws the list while someone selects an error in it. */
function ago(time) {
  const minutes = Math.floor((now() - Date.parse(time)) / 60000);
  return minutes < 1 ? "just now" : `${wholeDuration(minutes * 60000)} ago`;
}

function runningOf(overview, team) {
  const all = element("a", { href: pageUrl("/ui/runs", { state: "running", team }), class: "soft" }, `All ${runningCount(overview)}`);
  const rows = overview.running_runs.slice(0, RUNS_SHOWN_MAX).map((run) => {
    const name = element("a", { href: runUrl(run.run_id), "data-key": run.run_id }, run.job_name ?? run.job_id);
    const elapsed = durationElement({ state: "running", started_at: run.started_at ?? run.release_at });
    return element("li", { class: "running" }, name, element("span", { class: "soft" }, run.node && `${run.node} · `, elapsed));
  });
  return [
    element("div", { class: "card-head" }, element("h2", {}, "Running now"), rows.length ? all : null),
    rows.length ? element("ul", { class: "rows" }, rows) : element("p", { class: "soft" }, "No run is in progress."),
  ];
}

function firstSteps({ team }) {
  const title = team ? `Team ${team} has no jobs.` : "There are no jobs yet.";
  if (!may("editor")) return empty(title, "Jobs appear here once someone creates them.");
  const commands = ["horae crontab import", "horae k8s import"].map((command) => element("code", {}, command));
  return empty(
    title,
    element("a", { href: "/ui/new", class: "button primary", "data-key": "create" }, "Create a job"),
    element("p", {}, "To bring existing jobs along, run ", commands[0], " or ", commands[1], "."),
  );
}
