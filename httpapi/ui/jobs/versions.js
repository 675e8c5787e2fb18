// The "Changes" panel of the job page: who changed the job and how, and rollback.

import { element } from "../lib/dom.js";
import { jobPath, read, write } from "../lib/api.js";
import { timeElement } from "../lib/format.js";
import { toJson } from "../lib/json.js";
import { may } from "../lib/identity.js";
import { confirmAction, withAction } from "../components/dialogs.js";
import { place } from "../components/view.js";
import { showResult } from "./job_actions.js";

const FIRST_PAGE = 5;
const VALUE_LENGTH_MAX = 2000;
const VERBS = { create: "Created", edit: "Edited", rollback: "Rolled back", pause: "Paused", resume: "Resumed", reschedule: "Rescheduled" };

/** Create the panel. `show(job)` reloads it if the job has a new version. `changed` is called after a rollback. */
export function versionsPanel(page, changed) {
  const root = element("section", { class: "card", "aria-label": "Changes", hidden: true });
  let shown = null;

  function show(job) {
    if (job.version === shown) return;
    shown = job.version;
    root.hidden = false;
    root.replaceChildren(element("h2", {}, "Changes"), place("the changes", () => listOf(job), page.signal, root.querySelector(".place")));
  }

  async function listOf(job) {
    const list = element("ol", { class: "versions" });
    const more = withAction(element("button", { type: "button", class: "small" }, "Show older changes"), () => load({ cursor }));
    const start = element("p", { class: "soft", hidden: true }, "Earlier versions are no longer kept.");
    let cursor = null;
    let isReplaced = false; // Whether a later version has another definition.
    async function load(query) {
      const { body } = await read(jobPath(job.job_id, "/versions"), { query, signal: page.signal });
      cursor = body.next_cursor;
      for (const version of body.items) {
        const isOldest = !cursor && version === body.items.at(-1);
        const isEdit = version.changes.some((change) => change.path !== "source");
        list.append(itemOf(version, isReplaced && (isEdit || isOldest) && rollbackButton(job, version.version)));
        isReplaced ||= isEdit;
        start.hidden = !isOldest || version.version === 1;
      }
      more.hidden = !cursor;
    }
    await load({ limit: FIRST_PAGE });
    return [list, element("div", {}, more, start)];
  }

  function rollbackButton(job, number) {
    const button = element("button", { type: "button", class: "small" }, `Roll back to version ${number}`);
    return may("editor", { team: job.team }) && withAction(button, () => confirmRollback(job.job_id, number, changed));
  }

  return { root, show };
}

/** Show what a rollback would change, and perform it unless the job changes meanwhile. */
export async function confirmRollback(jobId, number, changed) {
  const { body: job, version } = await read(jobPath(jobId));
  const { body: diff } = await read(jobPath(jobId, "/diff"), { query: { from_version: job.version, to_version: number } });
  const file = job.source?.name.startsWith("files:") && job.source.keys[0];
  confirmAction({
    title: `Roll ${job.name} back to version ${number}?`,
    message: [
      diff.changes.length > 0 ? diffOf(diff.changes) : "The job already has this definition. ",
      file && element("strong", {}, `${file} manages this job. Make it match, or the next apply overwrites the rollback. `),
      job.state === "paused" && "The job stays paused.",
    ],
    verb: "Roll back",
    act: async () => {
      showResult("Rolled back", await write("POST", jobPath(jobId, ":rollback"), { to_version: number }, { version }));
      changed();
    },
  });
}

function itemOf(version, button) {
  const isPause = version.change === "pause";
  const what = [
    VERBS[version.change] ?? version.change,
    version.restored_version && ` to version ${version.restored_version}`,
    version.updated_by && ` by ${version.updated_by}`,
    isPause && version.paused_until && [" until ", timeElement(version.paused_until)],
    isPause && version.pause_reason && ` (${version.pause_reason})`,
  ];
  const when = element("span", { class: "soft" }, timeElement(version.updated_at));
  const head = element("div", { class: "version-head" }, element("strong", {}, `Version ${version.version}`), element("span", {}, what), when, button);
  return element("li", {}, head, version.changes.length > 0 && diffOf(version.changes));
}

function diffOf(changes) {
  const lineOf = (change) => element("span", {}, `${change.path}: `, valueOf("del", change.old), " → ", valueOf("ins", change.new));
  return element("code", { class: "diff" }, changes.map(lineOf));
}

function valueOf(tag, value) {
  if (value === undefined || value === null) return "not set";
  const text = toJson(value);
  return element(tag, {}, text.length > VALUE_LENGTH_MAX ? `${text.slice(0, VALUE_LENGTH_MAX)}…` : text);
}
