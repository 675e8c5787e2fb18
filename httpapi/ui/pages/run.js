// The run page: details, a timeline of the attempts, and the request and log of one of them.

import { element, keepFocus, redraw } from "../lib/dom.js";
import { jobUrl, runUrl } from "../lib/urls.js";
import { read, runPath, write } from "../lib/api.js";
import { coalesce } from "../lib/clock.js";
import { withAction, toast } from "../components/dialogs.js";
import { formatJson } from "../lib/json.js";
import { liveRuns } from "../lib/live.js";
import { may } from "../lib/identity.js";
import { remedyButtons } from "../jobs/remedies.js";
import { requestCard, timelineOf } from "../logs/attempts.js";
import { LogView } from "../logs/log_view.js";
import { explanationOf, readExplanation } from "../components/explanation.js";
import { cancel, redrive } from "../components/run_actions.js";
import { reasonOf } from "../components/run_table.js";
import { badge, FINAL } from "../components/states.js";
import { row, table } from "../components/table.js";
import { failed, loading, staleNotice } from "../components/view.js";
import { count, countdown, duration, durationElement, durationOf, startDelayOf, timeElement } from "../lib/format.js";

const COALESCE_MS = 150;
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
  const attempts = element("div", { class: "place", hidden: true });
  const nodes = element("div", { class: "place" });
  const request = requestCard(page.signal);
  const log = new LogView(page, () => load(), showAttempt);
  let jobId = null;
  let latestRequest = 0;

  async function load() {
    const requestId = ++latestRequest;
    try {
      const { body: run, staleSeconds } = await read(runPath(page.id), { signal: page.signal });
      jobId = run.job_id;
      const [nodeRuns, explanation] = await Promise.all([run.nodes ? nodeRunsOf(run, page.signal) : [], explain(run, page.signal)]);
      if (requestId !== latestRequest || page.signal.aborted) return;
      page.title(`Run of ${nameOf(run)}`);
      keepFocus(top, () => top.replaceChildren(...content(run, explanation, staleSeconds)));
      redraw(nodes, [nodesOf(nodeRuns)]);
      log.update(run);
    } catch (problem) {
      if (requestId === latestRequest && !page.signal.aborted) failed(top, problem, load, page.heading);
    }
  }

  function showAttempt(run, number) {
    redraw(attempts, [timelineOf(run, number, (chosen) => log.choose(chosen))]);
    attempts.hidden = attempts.childElementCount === 0;
    request.show(run, number);
  }

  function content(run, explanation, staleSeconds) {
    const job = element("a", { href: jobUrl(run.job_id), "data-key": "job" }, nameOf(run));
    const remedyOf = remedyButtons(run.job_id, { changed: load, go: page.go, team: () => run.team });
    const buttonOf = (command) => (command.endsWith(run.run_id) ? null : remedyOf(command)); // The heading has this run's buttons.
    const logs = Boolean(run.nodes) || run.state === "dead"; // The end of a long log is below the fold.
    return [
      element("p", { class: "crumbs" }, element("a", { href: "/ui/jobs" }, "Jobs"), " / ", job),
      element("div", { class: "head" }, page.heading, may("operator", run) && actions(run, load)),
      staleNotice(staleSeconds),
      explanation?.findings.length && explanationOf(explanation, { logs, omitRun: run.run_id, buttonOf }),
      factsCard(run),
      "result" in run && resultCard(run.result),
    ].filter(Boolean);
  }

  page.show(top, attempts, log.root, request.root, nodes);
  const scheduleLoad = coalesce(load, COALESCE_MS, page.signal);
  const dueAndJob = page.id.split("-", 2).join("-"); // The ID of a node run starts like that of its parent.
  const changed = (change) => (change.run_id === page.id || (change.kind === "node" && change.run_id.startsWith(dueAndJob))) && scheduleLoad();
  load().then(() => page.signal.aborted || liveRuns({ query: { job_id: jobId }, signal: page.signal, onRun: changed, onGap: load }));
}

function nameOf(run) {
  return run.job_name ?? "a deleted job";
}

/** Read why the run failed, was late or still waits. The page is useful without it, so errors are ignored. */
function explain(run, signal) {
  return readExplanation(run.job_id, { run_id: run.run_id }, signal).catch(() => null);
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
        durationElement(run),
        reasonOf(run) ?? "",
      ]),
    ),
  );
  return element("section", { "aria-label": "Nodes" }, element("h2", {}, "Nodes"), nodes.root);
}

const WAITS_FOR = {
  time: "its start time",
  backoff: "its retry",
  resume: "its job to be resumed",
  earlier_run: "an earlier run of its job",
  group: "its group",
  destination: "its destination",
  task_worker: "a task worker",
  node: "a node",
  holder: "its node to report",
  completion: "its target to report",
  node_runs: "its node runs",
};

function factsCard(run) {
  const lateness = startDelayOf(run);
  const took = durationOf(run);
  const facts = [
    ["State", [badge(run.state), run.dismissed && element("span", { class: "soft" }, " dismissed")]],
    ["Waits for", WAITS_FOR[run.waits_for] ?? run.waits_for],
    ["Reason", reasonOf(run) ?? run.stop],
    ["Due", timeElement(run.due_at)],
    ["Starts", run.started_at === null && !FINAL.has(run.state) ? countdown(run.retry_at ?? run.release_at) : null],
    ["Started", run.started_at && [timeElement(run.started_at), lateness === null ? null : element("span", { class: "soft below" }, run.attempts.length > 1 ? `the first attempt ${duration(lateness)} late` : `${duration(lateness)} late`)]],
    ["Running for", run.state === "running" && run.started_at && durationElement(run)],
    ["Finished", run.finished_at && [timeElement(run.finished_at), took === null ? null : element("span", { class: "soft below" }, `after ${duration(took)}`)]],
    ["Attempt", !run.nodes && run.attempt > 0 && String(run.attempt)],
    run.worker ? ["Task worker", run.worker] : ["Node", run.node],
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

function resultCard(result) {
  const text = element("pre", { class: "json", tabindex: "0" }, formatJson(result));
  return element("section", { class: "card", "aria-label": "Result" }, element("h2", {}, "Result"), text);
}

function actions(run, changed) {
  if (run.state === "dead") {
    const button = (verb, style, act) => withAction(element("button", { type: "button", class: style, "data-key": verb }, verb), act);
    const dismiss = async () => {
      await write("POST", runPath(run.run_id, ":dismiss"), {});
      toast("Run dismissed. It stays in the history.");
      await changed();
    };
    const buttons = [!run.dismissed && button("Dismiss", null, dismiss), button("Redrive", "primary", () => redrive(run, "this run", changed))];
    return element("div", { class: "head-side" }, buttons);
  }
  if (FINAL.has(run.state)) return null;
  const on = { click: () => cancel(run, "this run", changed) };
  return element("div", { class: "head-side" }, element("button", { type: "button", class: "danger", "data-key": "cancel", on }, "Cancel run"));
}
