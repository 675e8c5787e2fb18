// Table of runs for a job's history.

import { element } from "../lib/dom.js";
import { now } from "../lib/clock.js";
import { runUrl } from "../lib/urls.js";
import { badge } from "./states.js";
import { row, table } from "./table.js";
import { count, duration, durationOf, formatTime, startDelayOf, timeElement } from "../lib/format.js";

const LATE_MS = 5000; // As in node/explain/evidence.py.

export const RUN_COLUMNS = [
  { title: "Due", class: "column-time" },
  { title: "State", class: "column-plain" },
  { title: "Attempt", class: "column-number" },
  { title: "Start delay", class: "column-number" },
  { title: "Duration", class: "column-number" },
  { title: "Node" },
  { title: "Reason", class: "column-wide" },
];

export function runTable(label) {
  return table(label, RUN_COLUMNS, "dense");
}

/** Render a run. With `explain`, a run that did not simply run on time gets a "Why?" button that calls it. */
export function runRow(run, explain = null) {
  const link = element("a", { href: runUrl(run.run_id), "data-key": run.run_id }, timeElement(run.due_at));
  return row(RUN_COLUMNS, [
    [link, run.kind === "scheduled" ? null : element("span", { class: "soft" }, run.kind)],
    badge(run.state),
    run.state === "skipped" || run.nodes ? "–" : String(run.attempt),
    millis(startDelayOf(run)),
    millis(durationOf(run)),
    run.nodes ? count(run.nodes.total, "node") : (run.node ?? "–"),
    [reasonOf(run) ?? [], run.count > 1 ? count(run.count, "tick") : [], explain && needsExplanation(run) ? whyButton(run, explain) : []],
  ]);
}

function needsExplanation(run) {
  if (["skipped", "dead", "cancelled", "retrying"].includes(run.state)) return true;
  const startedAt = run.attempts[0]?.started_at ?? run.started_at;
  return (startedAt ? Date.parse(startedAt) : now()) - Date.parse(run.due_at) >= LATE_MS && (Boolean(startedAt) || !run.nodes);
}

function whyButton(run, explain) {
  const label = `Why? Explain the run due ${formatTime(run.due_at)}`;
  const on = { click: () => explain(run.run_id) };
  return element("button", { type: "button", class: "small", "aria-label": label, "data-key": `why-${run.run_id}`, on }, "Why?");
}

/** Return the run's reason and the error of its last attempt as one string, or null if it has neither. */
export function reasonOf(run) {
  const last = run.attempts.at(-1);
  const detail = last && last.outcome !== "succeeded" ? (last.detail ?? (last.status === null ? null : `status ${last.status}`)) : null;
  // Only the leading code is reworded. The text after it may name settings and tags.
  const reason = run.reason?.replace(/^\w+/, (code) => code.replaceAll("_", " "));
  return [reason, detail].filter(Boolean).join(": ") || null;
}

function millis(ms) {
  return ms === null ? "–" : duration(ms);
}
