// Table of runs for a job's history.

import { element } from "../lib/dom.js";
import { now } from "../lib/clock.js";
import { runUrl } from "../lib/urls.js";
import { badge } from "./states.js";
import { row, table } from "./table.js";
import { count, duration, durationElement, formatTime, startDelayOf, timeElement } from "../lib/format.js";

const LATE_MS = 5000; // As in node/explain/evidence.py.

const COLUMNS = [
  { title: "Due", class: "history-due" },
  { title: "State", class: "history-state" },
  { title: "Delay", class: "column-number history-number" },
  { title: "Duration", class: "column-number history-number" },
  { title: "Details", class: "history-details" },
];

export function runTable(label) {
  return table(label, COLUMNS, "history");
}

/** Render a run on one line. A run that did not simply run on time gets a "Why?" button that calls `explain`. */
export function runRow(run, explain) {
  const notes = [
    run.dismissed && "dismissed",
    run.kind !== "scheduled" && run.kind,
    run.count > 1 && count(run.count, "tick"),
    run.attempt > 1 && `attempt ${run.attempt}`,
    run.nodes ? count(run.nodes.total, "node") : run.node && `on ${run.worker ?? run.node}`,
  ].filter(Boolean);
  return row(COLUMNS, [
    element("a", { href: runUrl(run.run_id), "data-key": run.run_id }, timeElement(run.due_at)),
    badge(run.state),
    millis(startDelayOf(run)),
    durationElement(run),
    [detailsOf(reasonOf(run), notes), needsExplanation(run) && whyButton(run, explain)],
  ]);
}

/** Render a reason and a list of notes on one line. The tooltip has the text that does not fit. */
export function detailsOf(reason, notes) {
  const title = [reason, ...notes].filter(Boolean).join("\n");
  return element("span", { class: "clipped", title }, reason, " ", element("span", { class: "soft" }, notes.join(", ")));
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
