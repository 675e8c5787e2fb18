// Error notice for a failed write.

import { element } from "../lib/dom.js";

const MAY_BE_APPLIED = "The change may have been applied. It is safe to retry.";

/** Render the error, with a warning if the write may have been applied. */
export function errorNotice(problem) {
  const notes = problem.errors?.map((error) => element("li", {}, `${error.path}: ${error.message}`)) ?? [];
  return element(
    "div",
    { class: "notice failure" },
    element("p", {}, problem.message),
    notes.length ? element("ul", {}, notes) : null,
    problem.outcome === "indefinite" ? element("p", {}, MAY_BE_APPLIED) : null,
  );
}

/** Return the content of errorNotice() as one text. */
export function errorText(problem) {
  const notes = problem.errors?.map((error) => `${error.path}: ${error.message}.`) ?? [];
  return [problem.message, ...notes, problem.outcome === "indefinite" && MAY_BE_APPLIED].filter(Boolean).join(" ");
}
