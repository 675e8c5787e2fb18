// The run page: details, attempts and log.

import { element, keepFocus } from "../lib/dom.js";
import { jobUrl, runUrl } from "../lib/urls.js";
import { jobPath, read, readLocal, runPath, write } from "../lib/api.js";
import { everySecond, coalesce } from "../lib/clock.js";
import { withAction, confirmAction, toast } from "../components/dialogs.js";
import { liveRuns } from "../lib/live.js";
import { logView } from "../components/log_view.js";
import { reasonOf } from "../components/run_table.js";
import { badge, FINAL } from "../components/states.js";
import { row, table } from "../components/table.js";
import { failed, loading, staleNotice } from "../components/view.js";
import { count, countdown, duration, durationOf, startDelayOf, refreshCountdowns, timeElement } from "../lib/format.js";

const COALESCE_MS = 150;
const COLUMNS = [
  { title: "Attempt", class: "column-titled" },
  { title: "Outcome" },
  { title: "Status", class: "column-number" },
  { title: "Node" },
  { title: "Started", class: "column-time" },
  { title: "Duration", class: "column-number" },
  { title: "Detail" },
];
const NODE_COLUMNS = [
  { title: "Node", class: "column-titled" },
  { title: "State" },
  { title: "Attempts", class: "column-number" },
  { title: "Status", class: "column-number" },
  { title: "Duration", class: "column-number" },
  { title: "Reason" },
];

export function showRun(page) {
  page.title("Run");
  const top = element("div", { class: "place" }, page.heading, loading("the run"));
  const bottom = element("div", { class: "place" });
  let name = null;
  let jobId = null;
  let followed = null;
  let latestRequest = 0;

  async function load() {
    const requestId = ++latestRequest;
    try {
      const { body: run, staleSeconds } = await read(runPath(page.id), { signal: page.signal });
      jobId = run.job_id;
      name ??= await nameOf(run.job_id, page.signal);
      const nodeRuns = run.nodes ? await nodeRunsOf(run, page.signal) : [];
      if (requestId !== latestRequest) return;
      page.title(`Run of ${name}`);
      keepFocus(top, () => top.replaceChildren(...content(run, nodeRuns, staleSeconds)));
      if (run.nodes) bottom.replaceChildren();
      else followLog(run);
    } catch (problem) {
      if (requestId === latestRequest && !page.signal.aborted) failed(top, problem, load, page.heading);
    }
  }

  function content(run, nodeRuns, staleSeconds) {
    return [
      element("p", { class: "crumbs" }, element("a", { href: "/ui/jobs" }, "Jobs"), " / ", element("a", { href: jobUrl(run.job_id), "data-key": "job" }, name)),
      element("div", { class: "head" }, page.heading, actions(run, load)),
      staleNotice(staleSeconds),
      run.state === "dead" && run.reason === "lost" && element("p", {}, "This run lost its node and may have done all, some or none of its work. Check the target before you redrive it."),
      factsCard(run),
      attemptsOf(run),
      nodesOf(nodeRuns),
    ].filter(Boolean);
  }

  /** Stream the log, at most once at a time. A redrive starts a new stream. */
  function followLog(run) {
    const isFinished = FINAL.has(run.state);
    if (run.state === "skipped" || followed === "on" || (isFinished && followed === "over")) return;
    followed = isFinished ? "over" : "on";
    const onEnd = () => {
      followed = "over";
      load();
    };
    bottom.replaceChildren(logView(page.id, { signal: page.signal, onEnd }));
  }

  page.show(top, bottom);
  const scheduleLoad = coalesce(load, COALESCE_MS, page.signal);
  const dueAndJob = page.id.split("-", 2).join("-"); // The ID of a node run starts like that of its parent.
  const changed = (change) => (change.run_id === page.id || (change.kind === "node" && change.run_id.startsWith(dueAndJob))) && scheduleLoad();
  load().then(() => page.signal.aborted || liveRuns({ query: { job_id: jobId }, signal: page.signal, onRun: changed, onGap: load }));
  everySecond(() => refreshCountdowns(top), page.signal);
}

async function nameOf(jobId, signal) {
  try {
    return (await readLocal(jobPath(jobId), { signal })).body.name;
  } catch (problem) {
    if (problem.status !== 404) throw problem;
    return "a deleted job";
  }
}

async function nodeRunsOf(run, signal) {
  const runs = [];
  let cursor = null;
  do {
    const { body } = await read(runPath(run.run_id, "/nodes"), { query: { limit: 500, ...(cursor && { cursor }) }, signal });
    runs.push(...body.items);
    cursor = body.next_cursor;
  } while (cursor);
  return runs.sort((one, other) => one.node.localeCompare(other.node, undefined, { numeric: true }));
}

function nodesOf(runs) {
  if (runs.length === 0) return null;
  const nodes = table("Result on each node", NODE_COLUMNS);
  nodes.body.append(
    ...runs.map((run) =>
      row(NODE_COLUMNS, [
        element("a", { href: runUrl(run.run_id), "data-key": run.run_id }, run.node),
        badge(run.state),
        String(run.attempts.length),
        String(run.attempts.at(-1)?.status ?? "–"),
        durationOf(run) === null ? "–" : duration(durationOf(run)),
        reasonOf(run) ?? "",
      ]),
    ),
  );
  return element("section", { "aria-label": "Nodes" }, element("h2", {}, "Nodes"), nodes.root);
}

function factsCard(run) {
  const lateness = startDelayOf(run);
  const took = durationOf(run);
  const facts = [
    ["State", badge(run.state)],
    ["Reason", reasonOf(run) ?? run.stop],
    ["Due", timeElement(run.due_at)],
    ["Starts", run.started_at === null && !FINAL.has(run.state) ? countdown(run.retry_at ?? run.release_at) : null],
    ["Started", run.started_at && [timeElement(run.started_at), lateness === null ? null : element("span", { class: "soft below" }, run.attempts.length > 1 ? `the first attempt ${duration(lateness)} late` : `${duration(lateness)} late`)]],
    ["Finished", run.finished_at && [timeElement(run.finished_at), took === null ? null : element("span", { class: "soft below" }, `after ${duration(took)}`)]],
    ["Attempt", !run.nodes && run.attempt > 0 && String(run.attempt)],
    ["Node", run.node],
    ["Nodes", run.nodes && `${run.nodes.succeeded} of ${run.nodes.total} succeeded`],
    ["Trigger", run.parent_run_id ? element("a", { href: runUrl(run.parent_run_id), "data-key": "parent" }, "run on all nodes") : ({ scheduled: "schedule" }[run.kind] ?? run.kind)],
    ["Fencing token", !run.nodes && String(run.fence_token)],
    ["Job version", String(run.job_version)],
    ["Progress", run.progress],
    ["Covers", run.count > 1 && count(run.count, "skipped tick")],
  ].filter(([, value]) => value);
  return element(
    "section",
    { class: "card", "aria-label": "Run details" },
    element("dl", { class: "facts" }, facts.map(([term, value]) => element("div", {}, element("dt", {}, term), element("dd", {}, value)))),
    element("p", { class: "soft" }, "Run ", element("code", {}, run.run_id)),
  );
}

function attemptsOf(run) {
  if (run.attempts.length === 0) return null;
  const attempts = table("Finished attempts", COLUMNS);
  attempts.body.append(
    ...run.attempts.map((attempt) =>
      row(COLUMNS, [
        String(attempt.attempt),
        badge(attempt.outcome),
        attempt.status === null ? "–" : String(attempt.status),
        attempt.node ?? "–",
        timeElement(attempt.started_at),
        durationOf(attempt) === null ? "–" : duration(durationOf(attempt)),
        attempt.detail ?? "",
      ]),
    ),
  );
  return element("section", { "aria-label": "Attempts" }, element("h2", {}, "Attempts"), attempts.root);
}

function actions(run, changed) {
  if (run.state === "dead") {
    const redriveButton = element("button", { type: "button", class: "primary", "data-key": "redrive" }, "Redrive");
    return element(
      "div",
      { class: "head-side" },
      withAction(redriveButton, async () => {
        await write("POST", runPath(run.run_id, ":redrive"), {});
        toast("Run redriven.");
        await changed();
      }),
    );
  }
  if (FINAL.has(run.state)) return null;
  const cancel = element("button", { type: "button", class: "danger", "data-key": "cancel" }, "Cancel run");
  cancel.addEventListener("click", () =>
    confirmAction({
      title: "Cancel this run?",
      message: "The running attempt is killed and not retried. Work that it has already done is not undone.",
      verb: "Cancel run",
      danger: true,
      reason: "Reason (optional, visible to other users)",
      act: async (reason) => {
        const response = await write("POST", runPath(run.run_id, ":cancel"), reason ? { reason } : {});
        toast(response.effective ? "Cancelled." : response.detail);
        await changed();
      },
    }),
  );
  return element("div", { class: "head-side" }, cancel);
}
