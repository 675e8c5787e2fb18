// Buttons for the commands of an explanation that the dashboard can carry out itself.

import { element } from "../lib/dom.js";
import { read, runPath } from "../lib/api.js";
import { formatTime } from "../lib/format.js";
import { may } from "../lib/identity.js";
import { jobUrl } from "../lib/urls.js";
import { withAction } from "../components/dialogs.js";
import { cancel, redrive } from "../components/run_actions.js";
import { release, resume, runNow } from "./job_actions.js";
import { confirmRollback } from "./versions.js";

/** Return a function that maps a command in this job's explanations to its button, or to null.
 * `changed` is called after an action, and `team()` is the job's team. */
export function remedyButtons(jobId, { changed, go, team }) {
  const onRun = (act) => async (runId) => {
    const { body: run } = await read(runPath(runId));
    await act(run, `the run due ${formatTime(run.due_at)}`, changed);
  };
  const remedies = {
    "run redrive": ["Redrive the run", "operator", onRun(redrive)],
    "run cancel": ["Cancel the run", "operator", onRun(cancel)],
    "job run": ["Run the job", "operator", () => runNow(jobId, go)],
    "job resume": ["Resume the job", "operator", () => resume(jobId, changed)],
    "job release": ["Release the job", "admin", () => release(jobId, changed)],
    "job rollback": ["Review the rollback", "editor", (...words) => confirmRollback(jobId, Number(words.at(-1)), changed)],
    "job update": ["Edit the job", "editor", () => go(jobUrl(jobId, "/edit"))],
  };
  return (command) => {
    const [, noun, verb, ...words] = command.split(" ");
    const [label, role, act] = remedies[`${noun} ${verb}`] ?? [];
    if (!label || !may(role, { team: team() })) return null;
    return withAction(element("button", { type: "button", class: "small", "data-key": `do ${command}` }, label), () => act(...words));
  };
}
