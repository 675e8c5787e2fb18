// Job action buttons: run, pause, resume, edit, release and delete.

import { element } from "../lib/dom.js";
import { may } from "../lib/identity.js";
import { jobUrl, runUrl } from "../lib/urls.js";
import { newIdempotencyKey, jobPath, write } from "../lib/api.js";
import { withAction, confirmAction, toast } from "../components/dialogs.js";

/** Return the action buttons that the user's role permits. `changed` is called after each change. */
export function jobActions(job, { changed, go }) {
  const button = (message, attributes = {}) => element("button", { type: "button", "data-key": message, ...attributes }, message);
  const run = withAction(button("Run now"), async () => {
    const created = await write("POST", jobPath(job.job_id, ":run"), {}, { key: newIdempotencyKey() });
    go(runUrl(created.run_id));
  });
  const toggle = job.state === "paused" ? resumeButton() : pauseButton();
  const edit = element("a", { class: "button", href: jobUrl(job.job_id, "/edit"), "data-key": "Edit" }, "Edit");
  const remove = button("Delete", { class: "danger" });
  remove.addEventListener("click", () => confirmDelete());
  const actions =
    job.state === "quarantined" ? [may("admin") && releaseButton()] : [may("operator") && [run, toggle], may("editor") && edit];
  return element("div", { class: "head-side" }, actions, may("editor") && remove);

  function pauseButton() {
    const pause = button("Pause");
    pause.addEventListener("click", () =>
      confirmAction({
        title: `Pause ${job.name}?`,
        message: "No runs are scheduled until you resume the job. Runs in progress continue.",
        verb: "Pause job",
        reason: "Reason (optional, visible to other users)",
        act: async (reason) => {
          showResult("Paused", await write("POST", jobPath(job.job_id, ":pause"), reason ? { reason } : {}, { key: newIdempotencyKey() }));
          changed();
        },
      }),
    );
    return pause;
  }

  function resumeButton() {
    return withAction(button("Resume", { class: "primary" }), async () => {
      showResult("Resumed", await write("POST", jobPath(job.job_id, ":resume"), {}, { key: newIdempotencyKey() }));
      changed();
    });
  }

  function releaseButton() {
    return withAction(button("Release from quarantine", { class: "primary" }), async () => {
      await write("POST", jobPath(job.job_id, ":release"), {});
      toast("Released.");
      changed();
    });
  }

  function confirmDelete() {
    confirmAction({
      title: `Delete ${job.name}?`,
      message: "No further runs will start. The job's history is kept until its retention period ends.",
      verb: "Delete job",
      danger: true,
      act: async () => {
        showResult("Deleted", await write("DELETE", jobPath(job.job_id), undefined));
        go("/ui/jobs");
      },
    });
  }
}

function showResult(done, response) {
  if (response.effective) toast(`${done}.`);
  else toast(`${done}. An unreachable node may still start claimed runs for a few seconds.`, "warn");
}
