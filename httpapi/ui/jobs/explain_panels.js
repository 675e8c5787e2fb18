// The explanations on the job page: the job's present state, and any time or run that the user asks about.

import { element, keepFocus } from "../lib/dom.js";
import { explanationOf, readExplanation } from "../components/explanation.js";
import { TimeInput } from "../components/time_input.js";
import { failed, loading, place } from "../components/view.js";

/** Create the panel for the present state. */
export function statusPanel(page, buttonOf) {
  const root = element("section", { class: "place", "aria-label": "Status" }, loading("the status"));
  let shown = null;
  let latestRequest = 0;

  async function refresh() {
    const requestId = ++latestRequest;
    try {
      const explanation = await readExplanation(page.id, {}, page.signal);
      if (requestId !== latestRequest) return;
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
  const time = new TimeInput({ id: "explain-at", required: true });
  const answer = element("div", { class: "place", tabindex: "-1", "aria-live": "polite", hidden: true });

  function ask(query) {
    time.show(query.at);
    history.replaceState(null, "", `?${new URLSearchParams(query)}`);
    answer.hidden = false;
    const load = async () => explanationOf(await readExplanation(page.id, query, page.signal), { buttonOf });
    answer.replaceChildren(place("the explanation", load, page.signal));
  }

  const submit = async (event) => {
    event.preventDefault();
    try {
      const at = await time.parse();
      if (at !== null && !page.signal.aborted) ask({ at });
    } catch (problem) {
      answer.hidden = false;
      answer.replaceChildren(element("p", { class: "field-error" }, problem.message));
    }
  };
  const form = element(
    "form",
    { class: "head explain-time", on: { submit } },
    element("h2", {}, element("label", { for: "explain-at" }, "Explain a time", time.zoneNote)),
    time.control,
    element("button", { type: "submit" }, "Explain"),
    element("span", { class: "soft" }, "Why did the job run late at that time, or not at all?"),
  );
  const root = element("section", { class: "card question", "aria-label": "Explain a time" }, form, answer);
  const asked = ["run_id", "at"].find((name) => page.query.has(name));
  if (asked) ask({ [asked]: page.query.get(asked) });
  return {
    root,
    refresh: () => answer.firstChild?.reload?.(),
    explainRun(runId) {
      ask({ run_id: runId });
      answer.focus({ preventScroll: true });
      root.scrollIntoView({ block: "center" });
    },
  };
}
