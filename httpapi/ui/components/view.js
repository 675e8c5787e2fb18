// Loading, empty, error and stale states of a page.

import { element, keepFocus } from "../lib/dom.js";
import { formatTime } from "../lib/format.js";
import { now } from "../lib/clock.js";

export function loading(subject) {
  return element("div", { class: "state", role: "status", "aria-busy": "true" }, element("span", { class: "spinner", "aria-hidden": "true" }), `Loading ${subject}…`);
}

/** Render an empty state. `next` suggests what to do, as text or elements. */
export function empty(title, ...next) {
  return element("div", { class: "state" }, element("p", { class: "state-title" }, title), element("div", { class: "soft" }, ...next));
}

/** Render an error, with an optional retry button. */
export function failure(problem, retry = null) {
  return element(
    "div",
    { class: "state failure", role: "alert" },
    element("p", { class: "state-title" }, titleOf(problem)),
    element("p", {}, problem.message),
    (problem.errors ?? []).map(({ path, message }) => element("p", {}, `${path}: ${message}`)),
    retry ? element("button", { type: "button", "data-key": "retry", on: { click: retry } }, "Try again") : null,
  );
}

function titleOf(problem) {
  if (problem.status === 401) return "Authentication required";
  if (problem.status === 403) return "Permission denied";
  if (problem.status === 404) return "Not found";
  return problem.status === 0 ? "Node unreachable" : "Request failed";
}

/** Render a warning for stale data, or return null for current data. See read() in api.js for `staleSeconds`. */
export function staleNotice(staleSeconds) {
  if (staleSeconds === 0) return null;
  const age = staleSeconds === null ? "Its age is unknown" : `It may be ${Math.ceil(staleSeconds)} s old`;
  return element("p", { class: "notice stale", role: "status" }, `Stale data: the cluster has no quorum, so this page shows the node's local copy. ${age}.`);
}

/** Handle a failed read. Existing content stays and is marked as stale. If there is none, show the error instead,
 * below `heading` if one is given. */
export function failed(box, problem, retry, heading = null) {
  const first = [...box.children].find((node) => node !== heading);
  if (!first || problem.status === 404 || first.matches(".failure, [aria-busy]")) {
    keepFocus(box, () => box.replaceChildren(...[heading, failure(problem, retry)].filter(Boolean)));
    return;
  }
  box.querySelector(":scope > .old")?.remove();
  const retryButton = element("button", { type: "button", class: "small", "data-key": "retry", on: { click: retry } }, "Try again");
  box.prepend(element("div", { class: "notice stale old", role: "alert" }, `Stale data: the refresh failed. ${problem.message} `, retryButton));
}

/** Render the update time of polled data, such as "as of 12:03:04". */
export function asOf() {
  return element("span", { class: "soft" }, `as of ${formatTime(now()).split(", ").pop()}`);
}

/** Create a container that `load` fills asynchronously, with a retry button on failure. Until then, it shows the
 * content of the `before` container. */
export function place(subject, load, signal, before = null) {
  const box = element("div", { class: "place" }, ...(before?.childNodes ?? []));
  const show = async () => {
    if (box.childElementCount === 0 || box.firstElementChild.classList.contains("failure")) box.replaceChildren(loading(subject));
    try {
      const content = await load();
      if (!signal.aborted) box.replaceChildren(...[content].flat().filter(Boolean));
    } catch (problem) {
      if (signal.aborted) return;
      box.replaceChildren(failure(problem, show));
    }
  };
  box.reload = show;
  show();
  return box;
}
