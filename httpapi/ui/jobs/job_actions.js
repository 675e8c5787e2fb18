// Job action buttons: run, pause, resume, edit, release and delete.

import { element } from "../lib/dom.js";
import { count } from "../lib/format.js";
import { may } from "../lib/identity.js";
import { jobUrl, runUrl } from "../lib/urls.js";
import { jobPath, write } from "../lib/api.js";
import { withAction, confirmAction, toast } from "../components/dialogs.js";
import { TimeInput } from "../components/time_input.js";

/** Return the action buttons that the user's role permits. `changed` is called after each change. */
export function jobActions(job, { changed, go }) {
  const button = (message, attributes = {}) => element("button", { type: "button", "data-key": message, ...attributes }, message);
  const run = withAction(button("Run now"), () => runNow(job.job_id, go));
  const primary = (label, act) => withAction(button(label, { class: "primary" }), () => act(job.job_id, changed));
  const toggle = job.state === "paused" ? primary("Resume", resume) : button("Pause", { on: { click: confirmPause } });
  const edit = element("a", { class: "button", href: jobUrl(job.job_id, "/edit"), "data-key": "Edit" }, "Edit");
  const remove = button("Delete", { class: "danger" });
  remove.addEventListener("click", () => confirmDelete());
  const actions =
    job.state === "quarantined"
      ? [may("admin", job) && primary("Release from quarantine", release), may("editor", job) && edit]
      : [may("operator", job) && [run, toggle], may("editor", job) && edit];
  return element("div", { class: "head-side" }, actions, may("editor", job) && remove);

  function confirmPause() {
    const end = new TimeInput({ id: "pause-until" });
    confirmAction({
      title: `Pause ${job.name}?`,
      message: "No runs are scheduled until the job is resumed. Runs in progress continue.",
      verb: "Pause job",
      reason: "Reason (optional, visible to other users)",
      fields: [element("label", { for: end.control.id }, "Resume automatically at (optional)", end.zoneNote), end.control],
      act: async (reason) => {
        const until = (await end.parse()) ?? undefined;
        showResult("Paused", await write("POST", jobPath(job.job_id, ":pause"), { reason, until }));
        changed();
      },
    });
  }

  function confirmDelete() {
    confirmAction({
      title: `Delete ${job.name}?`,
      message: "No further runs will start. The job's history is kept until its retention period ends.",
      verb: "Delete job",
      fields: [dropPreview(job)],
      danger: true,
      act: async () => {
        showResult("Deleted", await write("DELETE", jobPath(job.job_id), undefined));
        go("/ui/jobs");
      },
    });
  }
}

export async function runNow(jobId, go) {
  const created = await write("POST", jobPath(jobId, ":run"), {});
  go(runUrl(created.run_id));
}

export async function resume(jobId, changed) {
  showResult("Resumed", await write("POST", jobPath(jobId, ":resume"), {}));
  changed();
}

export async function release(jobId, changed) {
  await write("POST", jobPath(jobId, ":release"), {});
  toast("Released.");
  changed();
}

export function showResult(done, response) {
  const warnings = warningsOf(response);
  toast(`${done}.${warnings}`, warnings ? "warn" : "good");
}

/** Return sentences, each with a leading space, on what a change has done to runs, and on likely mistakes. */
export function warningsOf({ effective, dropped_runs, already_started, warnings = [] }) {
  const sentences = [
    dropped_runs && ` ${count(dropped_runs, "due run was", "due runs were")} dropped.`,
    already_started && " The run at the old time had already started.",
    effective === false && " An unreachable node may still start claimed runs for a few seconds.",
    ...warnings.map((warning) => ` ${warning}`),
  ];
  return sentences.filter(Boolean).join("");
}

/** Return a paragraph that a dry run fills with the number of runs that deleting the job would drop. */
function dropPreview({ team, name }) {
  const note = element("p", { role: "status" });
  const show = ({ results: [{ dropped_runs }] }) => dropped_runs && note.append(`This drops ${count(dropped_runs, "due run")}.`);
  // If the dry run fails, the delete itself reports the error or the number.
  write("POST", "/v1/changes:validate", { changes: [{ operation: "delete_job", team, name }] }).then(show, () => {});
  return note;
}
