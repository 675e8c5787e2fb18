// Redrive or dismiss many dead runs: only those that the user has confirmed, with a report of how it ended.

import { write } from "../lib/api.js";
import { count } from "../lib/format.js";
import { confirmAction, toast } from "./dialogs.js";

/** The causes that leave open what the target has done. */
const UNKNOWN_RESULTS = ["attempt lost", "timeout", "run timeout"];
const ACTIONS = {
  Redrive: {
    path: "/v1/runs:redrive",
    done: "redriven",
    effect: "Each run starts again with the job's current definition and all of its retries. Lost and timed-out at_most_once runs are left out.",
  },
  Dismiss: {
    path: "/v1/runs:dismiss",
    done: "dismissed",
    effect: "They leave this list but stay in the history, where you can still redrive them one by one.",
  },
};

/** Ask, then redrive or dismiss the runs that the API's filter `scope` selects. `verb` is "Redrive" or "Dismiss".
 * `listing` is the response of /v1/dead-run-groups that counted them, and `changed` is called after each try. */
export function confirmBulk(verb, { scope, name, listing, changed }) {
  const action = ACTIONS[verb];
  const progress = { total: listing.total_runs, done: 0, refused: 0, leftOut: 0, cursor: null, hasUnansweredTry: false };
  const message = [action.effect, verb === "Redrive" && lostWarning(listing), "Runs that die from now on are left alone."];
  return confirmAction({
    title: `${verb} ${count(listing.total_runs, "dead run")} of ${name}?`,
    message: message.filter(Boolean).join(" "),
    verb,
    act: () => sendPages(action, { ...scope, as_of: listing.as_of }, progress).finally(changed),
  });
}

function lostWarning({ items, next_cursor: hasMore }) {
  if (hasMore) return "A lost or timed-out run may already have done its work.";
  const lost = items.filter((group) => UNKNOWN_RESULTS.includes(group.cause)).reduce((sum, group) => sum + group.count, 0);
  return lost > 0 && `${count(lost, "lost or timed-out run")} may already have done the work.`;
}

/** Send the remaining pages. `progress` outlives a failure, so that the next try continues and counts on. */
async function sendPages(action, body, progress) {
  try {
    do {
      const response = await write("POST", action.path, { ...body, cursor: progress.cursor });
      progress.done += response[action.done];
      progress.refused += response.refused ?? 0;
      progress.leftOut += response.left_out ?? 0;
      progress.cursor = response.next_cursor;
    } while (progress.cursor);
  } catch (problem) {
    progress.hasUnansweredTry ||= problem.outcome === "indefinite";
    const done = `${progress.done.toLocaleString("en-GB")} of ${count(progress.total, "run")} ${action.done}`;
    problem.message = `Stopped with at least ${done}. ${problem.message}`;
    throw problem;
  }
  report(action, progress);
}

function report(action, { total, done, refused, leftOut, hasUnansweredTry }) {
  const gone = total - done - refused - leftOut;
  const isUnsure = hasUnansweredTry && gone > 0;
  const sentences = [
    isUnsure
      ? `${count(done + gone, "run")} ${action.done}: ${gone.toLocaleString("en-GB")} by the try that got no answer, unless someone else was quicker.`
      : `${count(done, "run")} ${action.done}.`,
    refused > 0 && `${count(refused, "run")} could not be redriven; redrive one to see why.`,
    leftOut > 0 && `Left out ${count(leftOut, "lost or timed-out at_most_once run")}; check the target, then redrive each one.`,
    gone > 0 && !isUnsure && `${count(gone, "run")} had already left the list.`,
  ];
  toast(sentences.filter(Boolean).join(" "), refused + leftOut > 0 ? "warn" : "good");
}
