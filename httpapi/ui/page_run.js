// One run: what became of it, attempt by attempt, with its log.

import { element, redrawn } from "./dom.js";
import { jobAddress } from "./addresses.js";
import { jobPath, read, readNearby, runPath, write } from "./api.js";
import { everySecond, gathered } from "./clock.js";
import { acting, confirmed, toast } from "./dialogs.js";
import { liveRuns } from "./live.js";
import { logView } from "./log_view.js";
import { whyOf } from "./run_table.js";
import { badge, FINAL } from "./states.js";
import { row, table } from "./table.js";
import { failed, loading, staleness } from "./view.js";
import { count, countdown, duration, durationOf, latenessOf, refreshCountdowns, timeElement } from "./words.js";

const GATHER_MS = 150;
const COLUMNS = [
  { title: "Attempt", class: "column-titled" },
  { title: "Outcome" },
  { title: "Status", class: "column-number" },
  { title: "Node" },
  { title: "Began", class: "column-time" },
  { title: "Took", class: "column-number" },
  { title: "Detail" },
];

export function showRun(page) {
  page.title("Run");
  const top = element("div", { class: "place" }, page.heading, loading("the run"));
  const bottom = element("div", { class: "place" });
  let name = null;
  let jobId = null;
  let followed = null;

  async function load() {
    try {
      const { body: run, staleSeconds } = await read(runPath(page.id), { signal: page.signal });
      jobId = run.job_id;
      name ??= await nameOf(run.job_id, page.signal);
      page.title(`Run of ${name}`);
      redrawn(top, () => top.replaceChildren(...content(run, staleSeconds)));
      followLog(run);
    } catch (problem) {
      if (!page.signal.aborted) failed(top, problem, load, page.heading);
    }
  }

  function content(run, staleSeconds) {
    return [
      element("p", { class: "crumbs" }, element("a", { href: "/ui" }, "Jobs"), " / ", element("a", { href: jobAddress(run.job_id), "data-key": "job" }, name)),
      element("div", { class: "head" }, page.heading, actions(run, load)),
      staleness(staleSeconds),
      run.state === "dead" && run.reason === "lost" && element("p", {}, "This run lost its node and may have done all, some or none of its work. Check the target before you redrive it."),
      factsCard(run),
      attemptsOf(run),
    ].filter(Boolean);
  }

  /** One log at a time; a run that begins anew, after a redrive, is followed anew. */
  function followLog(run) {
    const isOver = FINAL.has(run.state);
    if (run.state === "skipped" || followed === "on" || (isOver && followed === "over")) return;
    followed = isOver ? "over" : "on";
    const onEnd = () => {
      followed = "over";
      load();
    };
    bottom.replaceChildren(logView(page.id, { signal: page.signal, onEnd }));
  }

  page.show(top, bottom);
  const soon = gathered(load, GATHER_MS, page.signal);
  const changed = (change) => change.run_id === page.id && soon();
  load().then(() => page.signal.aborted || liveRuns({ query: { job_id: jobId }, signal: page.signal, onRun: changed, onGap: load }));
  everySecond(() => refreshCountdowns(top), page.signal);
}

async function nameOf(jobId, signal) {
  try {
    return (await readNearby(jobPath(jobId), { signal })).body.name;
  } catch (problem) {
    if (problem.status !== 404) throw problem;
    return "a deleted job";
  }
}

function factsCard(run) {
  const lateness = latenessOf(run);
  const took = durationOf(run);
  const facts = [
    ["State", badge(run.state)],
    ["Why", whyOf(run) ?? run.stop],
    ["Due", timeElement(run.due_at)],
    ["Begins", run.started_at === null && !FINAL.has(run.state) ? countdown(run.retry_at ?? run.release_at) : null],
    ["Began", run.started_at && [timeElement(run.started_at), lateness === null ? null : element("span", { class: "soft below" }, run.attempts.length > 1 ? `the first attempt ${duration(lateness)} late` : `${duration(lateness)} late`)]],
    ["Ended", run.finished_at && [timeElement(run.finished_at), took === null ? null : element("span", { class: "soft below" }, `after ${duration(took)}`)]],
    ["Attempt", run.attempt > 0 && String(run.attempt)],
    ["Node", run.node],
    ["Made by", { scheduled: "its schedule", manual: "hand (run now)", backfill: "a backfill" }[run.kind] ?? run.kind],
    ["Fencing token", String(run.fence_token)],
    ["Job version", String(run.job_version)],
    ["Progress", run.progress],
    ["Stands for", run.count > 1 && count(run.count, "skipped tick")],
  ].filter(([, value]) => value);
  return element(
    "section",
    { class: "card", "aria-label": "About the run" },
    element("dl", { class: "facts" }, facts.map(([term, value]) => element("div", {}, element("dt", {}, term), element("dd", {}, value)))),
    element("p", { class: "soft" }, "Run ", element("code", {}, run.run_id)),
  );
}

function attemptsOf(run) {
  if (run.attempts.length === 0) return null;
  const made = table("Attempts that have ended", COLUMNS);
  made.body.append(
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
  return element("section", { "aria-label": "Attempts" }, element("h2", {}, "Attempts"), made.whole);
}

function actions(run, changed) {
  if (run.state === "dead") {
    const again = element("button", { type: "button", class: "primary", "data-key": "redrive" }, "Redrive");
    return element(
      "div",
      { class: "head-side" },
      acting(again, async () => {
        await write("POST", runPath(run.run_id, ":redrive"), {});
        toast("It is tried anew.");
        await changed();
      }),
    );
  }
  if (FINAL.has(run.state)) return null;
  const cancel = element("button", { type: "button", class: "danger", "data-key": "cancel" }, "Cancel the run");
  cancel.addEventListener("click", () =>
    confirmed({
      title: "Cancel this run?",
      words: "Its attempt is killed and none follows. What it did so far is not undone.",
      verb: "Cancel the run",
      danger: true,
      reason: "Reason (others will see it; may be empty)",
      act: async (reason) => {
        const answer = await write("POST", runPath(run.run_id, ":cancel"), reason ? { reason } : {});
        toast(answer.effective ? "Cancelled." : "It will be cancelled: its node has not said yet that it stopped.");
        await changed();
      },
    }),
  );
  return element("div", { class: "head-side" }, cancel);
}
