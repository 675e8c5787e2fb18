// The Cancel and Redrive buttons of a run in a list.

import { element } from "../lib/dom.js";
import { runPath, write } from "../lib/api.js";
import { may } from "../lib/identity.js";
import { confirmAction, toast, withAction } from "./dialogs.js";
import { FINAL } from "./states.js";

/** Return the button that applies to the run, or null. `subject` names the run, and `changed` is awaited after the action. */
export function runButton(run, subject, changed) {
  if (!may("operator", run) || run.stop || (FINAL.has(run.state) && run.state !== "dead")) return null;
  const [verb, act] = run.state === "dead" ? ["Redrive", redrive] : ["Cancel", cancel];
  const attributes = { type: "button", class: "small", "aria-label": `${verb} ${subject}`, "data-key": `action ${run.run_id}` };
  return withAction(element("button", attributes, verb), () => act(run, subject, changed));
}

export async function redrive(run, subject, changed) {
  const act = async () => {
    await write("POST", runPath(run.run_id, ":redrive"), {});
    toast(`Redrove ${subject}.`);
    await changed();
  };
  const isUnknown = run.reason?.startsWith("lost") || ["lost", "timed_out"].includes(run.attempts.at(-1)?.outcome);
  if (!isUnknown) return act();
  const message = "Its result is unknown, so it may already have done its work. Check its target first.";
  return confirmAction({ title: `Redrive ${subject}?`, message, verb: "Redrive", act });
}

export function cancel(run, subject, changed) {
  return confirmAction({
    title: `Cancel ${subject}?`,
    message: "A running attempt is killed, and the run is not retried. Work that it has already done is not undone.",
    verb: "Cancel run",
    danger: true,
    reason: "Reason (optional, visible to other users)",
    act: async (reason) => {
      const response = await write("POST", runPath(run.run_id, ":cancel"), reason ? { reason } : {});
      toast(response.effective ? "Cancelled." : response.detail);
      await changed();
    },
  });
}
