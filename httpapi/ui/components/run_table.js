// Table of runs for a job's history.

import { element } from "../lib/dom.js";
import { runUrl } from "../lib/urls.js";
import { badge } from "./states.js";
import { row, table } from "./table.js";
import { count, duration, durationOf, startDelayOf, timeElement } from "../lib/format.js";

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

export function runRow(run) {
  const link = element("a", { href: runUrl(run.run_id), "data-key": run.run_id }, timeElement(run.due_at));
  return row(RUN_COLUMNS, [
    [link, run.kind === "scheduled" ? null : element("span", { class: "soft" }, run.kind)],
    badge(run.state),
    run.state === "skipped" || run.nodes ? "–" : String(run.attempt),
    millis(startDelayOf(run)),
    millis(durationOf(run)),
    run.nodes ? count(run.nodes.total, "node") : (run.node ?? "–"),
    [reasonOf(run) ?? [], run.count > 1 ? count(run.count, "tick") : []],
  ]);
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
