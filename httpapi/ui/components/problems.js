// Error notice for a failed write.

import { element } from "../lib/dom.js";

/** Render the error, with a warning if the write may have been applied. */
export function errorNotice(problem) {
  const notes = problem.errors?.map((error) => element("li", {}, `${error.path}: ${error.message}`)) ?? [];
  return element(
    "div",
    { class: "notice failure" },
    element("p", {}, problem.message),
    notes.length ? element("ul", {}, notes) : null,
    problem.outcome === "indefinite" ? element("p", {}, "The change may have been applied. It is safe to retry.") : null,
  );
}
