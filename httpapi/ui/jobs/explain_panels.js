// The explanations on the job page: the job's present state, and any time or run that the user asks about.

import { element, keepFocus } from "../lib/dom.js";
import { coalesce } from "../lib/clock.js";
import { fromLocalTime, toLocalTime } from "../lib/timezone.js";
import { explanationOf, readExplanation } from "../components/explanation.js";
import { failed, loading, place } from "../components/view.js";

const RECHECK_MS = 10000;

/** Create the panel for the present state. It rechecks a problem, whose cause can change without a run event. */
export function statusPanel(page, buttonOf) {
  const root = element("section", { class: "place", "aria-label": "Status" }, loading("the status"));
  const recheck = coalesce(() => (document.hidden ? recheck() : refresh()), RECHECK_MS, page.signal);
  let shown = null;
  let latestRequest = 0;

  async function refresh() {
    const requestId = ++latestRequest;
    try {
      const explanation = await readExplanation(page.id, {}, page.signal);
      if (requestId !== latestRequest) return;
      if (explanation.severity !== "ok") recheck();
      if (shown === JSON.stringify(explanation)) return;
      shown = JSON.stringify(explanation);
      keepFocus(root, () => root.replaceChildren(explanationOf(explanation, { buttonOf })));
    } catch (problem) {
      if (requestId !== latestRequest || page.signal.aborted) return;
      shown = null;
      failed(root, problem, refresh);
    }
  }

  return { root, refresh };
}

/** Create the "Explain a time" panel. Its question, `at` or `run_id`, is kept in the URL so that it can be shared. */
export function questionPanel(page, buttonOf) {
  const input = element("input", { id: "explain-at", type: "datetime-local", step: 1, required: true });
  const answer = element("div", { class: "place", tabindex: "-1", "aria-live": "polite", hidden: true });

  function ask(query) {
    input.value = Number.isNaN(Date.parse(query.at)) ? "" : toLocalTime(query.at);
    history.replaceState(null, "", `?${new URLSearchParams(query)}`);
    answer.hidden = false;
    const load = async () => explanationOf(await readExplanation(page.id, query, page.signal), { buttonOf });
    answer.replaceChildren(place("the explanation", load, page.signal));
  }

  const submit = (event) => {
    event.preventDefault();
    ask({ at: fromLocalTime(input.value) ?? input.value });
  };
  const form = element(
    "form",
    { class: "head explain-time", on: { submit } },
    element("h2", {}, element("label", { for: "explain-at" }, "Explain a time")),
    input,
    element("button", { type: "submit" }, "Explain"),
    element("span", { class: "soft" }, "Why did the job run late at that time, or not at all?"),
  );
  const root = element("section", { class: "card question", "aria-label": "Explain a time" }, form, answer);
  const asked = ["run_id", "at"].find((name) => page.query.has(name));
  if (asked) ask({ [asked]: page.query.get(asked) });
  return {
    root,
    refresh: () => answer.firstChild?.reload(),
    explainRun(runId) {
      ask({ run_id: runId });
      answer.focus({ preventScroll: true });
      root.scrollIntoView({ block: "center" });
    },
  };
}
