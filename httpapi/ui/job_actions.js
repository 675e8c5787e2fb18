// What can be done to a job: run it now, pause and resume it, change it, delete it.

import { element } from "./dom.js";
import { jobAddress, runAddress } from "./addresses.js";
import { freshKey, jobPath, write } from "./api.js";
import { acting, confirmed, toast } from "./dialogs.js";

/** Buttons for a job; `changed` is called after each change. */
export function jobActions(job, { changed, go }) {
  const button = (words, attributes = {}) => element("button", { type: "button", "data-key": words, ...attributes }, words);
  const run = acting(button("Run now"), async () => {
    const made = await write("POST", jobPath(job.job_id, ":run"), {}, { key: freshKey() });
    go(runAddress(made.run_id));
  });
  const held = job.state === "paused" ? resumeButton() : pauseButton();
  const edit = element("a", { class: "button", href: jobAddress(job.job_id, "/edit"), "data-key": "Edit" }, "Edit");
  const remove = button("Delete", { class: "danger" });
  remove.addEventListener("click", () => deletion());
  if (job.state === "quarantined") return element("div", { class: "head-side" }, releaseButton(), remove);
  return element("div", { class: "head-side" }, run, held, edit, remove);

  function pauseButton() {
    const made = button("Pause");
    made.addEventListener("click", () =>
      confirmed({
        title: `Pause ${job.name}?`,
        words: "Its schedule makes no runs until it is resumed. Runs that have begun go on.",
        verb: "Pause the job",
        reason: "Reason (others will see it; may be empty)",
        act: async (reason) => {
          tell("Paused", await write("POST", jobPath(job.job_id, ":pause"), reason ? { reason } : {}, { key: freshKey() }));
          changed();
        },
      }),
    );
    return made;
  }

  function resumeButton() {
    return acting(button("Resume", { class: "primary" }), async () => {
      tell("Resumed", await write("POST", jobPath(job.job_id, ":resume"), {}, { key: freshKey() }));
      changed();
    });
  }

  function releaseButton() {
    return acting(button("Release from quarantine", { class: "primary" }), async () => {
      await write("POST", jobPath(job.job_id, ":release"), {});
      toast("Released.");
      changed();
    });
  }

  function deletion() {
    confirmed({
      title: `Delete ${job.name}?`,
      words: "Nothing of it will start any more. Its history stays readable for as long as runs are kept.",
      verb: "Delete the job",
      danger: true,
      act: async () => {
        tell("Deleted", await write("DELETE", jobPath(job.job_id), undefined));
        go("/ui");
      },
    });
  }
}

function tell(done, answer) {
  if (answer.effective) toast(`${done}.`);
  else toast(`${done}. A node that does not answer may still start what it had, for a few seconds.`, "warn");
}
