// Explanations: why a job, a tick or a run is failing, late, skipped or waiting. The server writes the text.

import { element } from "../lib/dom.js";
import { jobPath, read, request, runPath } from "../lib/api.js";
import { timeElement } from "../lib/format.js";
import { runUrl } from "../lib/urls.js";
import { painted } from "../logs/log_box.js";
import { Terminal } from "../logs/terminal.js";
import { toast } from "./dialogs.js";

const TONES = { ok: "calm", info: "calm", warning: "warn", error: "bad" };
const LOG_LINES = 8;
const LOG_LINE_LENGTH_MAX = 500;
const LOG_BYTES_MAX = 65536;
const TIME = /\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(?:\.\d+)?Z/;
const RUN_ID = /\b[0-9a-f]{12}-[0-9A-Z]{26}(?:-[\w-]+)?/;
const MARKUP = new RegExp(`(\`[^\`]+\`|${TIME.source}|${RUN_ID.source})`);
let lastTail = { key: null, block: null };

/** Read the explanation of a job's state. `query` may have `at` (RFC 3339) or `run_id` instead. */
export async function readExplanation(jobId, query, signal) {
  return (await read(jobPath(jobId, "/explain"), { query, signal })).body;
}

/** Render an explanation. `logs` adds the end of a failed attempt's log, and `omitRun` is a run not to link to.
 * `buttonOf(command)` returns a button that does what a command does, or null. */
export function explanationOf(explanation, { logs = true, omitRun = null, buttonOf }) {
  const { summary, severity, findings, run_id: runId } = explanation;
  const link = runId && runId !== omitRun ? element("a", { href: runUrl(runId), "data-key": "explained-run" }, "Open the run") : null;
  return element(
    "div",
    { class: `explanation tone-${TONES[severity] ?? "calm"}`, "data-severity": severity },
    element("p", { class: "explanation-summary" }, element("strong", {}, marked(summary, omitRun)), link && " ", link),
    findings.length ? element("ul", {}, findings.map((finding) => findingOf(finding, logs, omitRun, buttonOf))) : null,
  );
}

/** Read the cluster's findings. `causes` has the root causes, each with its `consequences`. */
export async function readVerdict(query, signal) {
  const verdict = await (await request("GET", "/v1/cluster/findings", { query, signal })).json();
  const causes = [];
  for (const finding of verdict.findings) {
    if (finding.caused_by) causes.at(-1).consequences.push(finding); // A consequence follows its cause.
    else causes.push({ ...finding, consequences: [] });
  }
  return { ...verdict, causes };
}

/** Render a root cause, with its consequences beneath it. */
export function findingNotice({ code, severity, message, remedy, consequences }) {
  const style = severity === "error" ? { class: "notice failure", role: "alert" } : { class: "notice stale", role: "status" };
  const items = consequences.map((one) => element("li", { "data-code": one.code }, marked(one.message)));
  const list = items.length ? element("ul", { class: "consequences", "aria-label": "Consequences" }, items) : null;
  return element("div", { ...style, "data-code": code }, marked(`${message} ${remedy}`), list);
}

function findingOf(finding, logs, omitRun, buttonOf) {
  return element(
    "li",
    { "data-code": finding.code },
    element("p", {}, marked(finding.message, omitRun)),
    logs && finding.attempt !== null ? logTail(finding.run_id, finding.attempt) : null,
    finding.remedy ? element("p", { class: "remedy" }, marked(finding.remedy, omitRun)) : null,
    finding.commands.map((command) => commandOf(command, buttonOf(command))),
  );
}

/** Split a text into plain parts, code, times in the display zone and links to runs. */
function marked(text, omitRun) {
  return text.split(MARKUP).map((part, index) => {
    if (index % 2 === 0) return part;
    if (part.startsWith("`")) return element("code", {}, part.slice(1, -1));
    if (TIME.test(part)) return Number.isNaN(Date.parse(part)) ? part : timeElement(part);
    const id = element("code", {}, part);
    return part === omitRun ? id : element("a", { href: runUrl(part), "data-key": `named-${part}` }, id);
  });
}

/** Render a shell command with a button that copies it, after the button `action` if there is one. */
export function commandOf(command, action) {
  const code = element("code", {}, command);
  const copy = async () => {
    try {
      await navigator.clipboard.writeText(command);
      toast("Command copied.");
    } catch {
      getSelection().selectAllChildren(code); // The clipboard is available only on HTTPS and localhost.
    }
  };
  const button = { type: "button", class: "small", "aria-label": `Copy: ${command}`, "data-key": command, on: { click: copy } };
  return element("div", { class: "remedy-actions" }, action, element("div", { class: "command" }, code, element("button", button, "Copy")));
}

/** Create a box that shows the last lines of a log. The latest one is kept, because explanations are redrawn often. */
function logTail(runId, attempt) {
  const key = `${runId} ${attempt}`;
  if (lastTail.key !== key) lastTail = { key, block: readTail(runId, attempt) };
  const box = element("pre", { class: "log-tail", hidden: true });
  lastTail.block.then((block) => {
    box.append(painted(block));
    box.hidden = box.textContent.trim() === "";
  });
  return box;
}

async function readTail(runId, attempt) {
  try {
    const response = await request("GET", runPath(runId, "/log"), { query: { attempt, max_bytes: LOG_BYTES_MAX } });
    const terminal = new Terminal();
    terminal.write((await response.text()).trimEnd());
    await terminal.parsed();
    return terminal.tail(LOG_LINES, LOG_LINE_LENGTH_MAX);
  } catch (problem) {
    lastTail.key = null;
    return { text: `The log is unavailable. ${problem.message}`, styles: [[0, "log-note"]] };
  }
}
