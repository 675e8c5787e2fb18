// The ticks that a job has missed since it became late, with the commands that run them.

import { element } from "../lib/dom.js";
import { count, timeElement } from "../lib/format.js";
import { commandOf } from "../components/explanation.js";

/** Render the job's missed ticks, or return null if it has none. `buttonOf(command)` is as in `explanationOf`. */
export function missedTicksOf(job, buttonOf) {
  const missed = job.last_error?.missed;
  if (!missed) return null;
  const first = timeElement(missed.first_at);
  const ticks = missed.count === 1 ? ["the tick at ", first] : [`${count(missed.count, "tick")}, from `, first, " to ", timeElement(missed.last_at)];
  const remedy = missed.commands.length ? "To make up for that, run:" : "A backfill or a manual run has taken on the work.";
  const commands = missed.commands.map((command) => commandOf(command, buttonOf(command)));
  return element(
    "section",
    { class: "explanation tone-warn", "aria-label": "Missed ticks" },
    element("p", { class: "explanation-summary" }, element("strong", {}, "The job has missed ", ticks, ".")),
    element("ul", {}, element("li", {}, element("p", { class: "remedy" }, remedy), commands)),
  );
}
