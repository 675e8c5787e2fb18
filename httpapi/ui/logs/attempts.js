// The timeline of a run's attempts, and the request of one of them.

import { element } from "../lib/dom.js";
import { read, runPath } from "../lib/api.js";
import { now } from "../lib/clock.js";
import { commandLine, countdown, duration, durationElement, localizeTimes, timeElement } from "../lib/format.js";
import { badge, toneOf } from "../components/states.js";
import { place } from "../components/view.js";

/** Return the run's finished attempts and the one that is running. */
function attemptsOf(run) {
  const running = { attempt: run.attempt, outcome: "running", node: run.node, status: null, started_at: run.started_at, finished_at: null };
  return run.state === "running" ? [...run.attempts, running] : run.attempts;
}

// A lost attempt may have no start.
const endOf = (attempt) => (attempt.finished_at ? Date.parse(attempt.finished_at) : now());
const startOf = (attempt) => (attempt.started_at ? Date.parse(attempt.started_at) : endOf(attempt));

/** Render the attempts on one time axis, or return null if there are none. `choose` is called with an attempt's number. */
export function timelineOf(run, selected, choose) {
  const attempts = attemptsOf(run);
  if (attempts.length === 0) return null;
  const firstMs = Math.min(...attempts.map(startOf));
  const spanMs = Math.max(...attempts.flatMap((attempt) => [startOf(attempt), endOf(attempt)]), firstMs + 1) - firstMs;
  const items = attempts.map((attempt, index) => {
    const { attempt: number, outcome, status, detail, node } = attempt;
    const bar = element("span", { class: `tone-${toneOf(outcome)}` });
    bar.style.left = `${(100 * (startOf(attempt) - firstMs)) / spanMs}%`;
    bar.style.width = `${(100 * Math.max(endOf(attempt) - startOf(attempt), 0)) / spanMs}%`;
    const wait = index > 0 && attempt.started_at && `after a wait of ${duration(startOf(attempt) - endOf(attempts[index - 1]))}`;
    const notes = [detail ? localizeTimes(detail) : status !== null && `status ${status}`, node && `${run.worker ? "through" : "on"} ${node}`, wait];
    const button = { type: "button", class: "small", "aria-pressed": String(number === selected), "data-key": `attempt ${number}` };
    return element(
      "li",
      {},
      element("button", { ...button, on: { click: () => choose(number) } }, `Attempt ${number}`),
      badge(outcome),
      timeElement(attempt.started_at),
      element("span", { class: "timeline-track" }, bar),
      element("span", {}, durationElement(attempt)),
      element("span", { class: "timeline-note soft" }, notes.filter(Boolean).join(" · ")),
    );
  });
  const next = run.retry_at && element("p", { class: "soft" }, "Next attempt: ", countdown(run.retry_at));
  return element("section", { class: "card", "aria-label": "Attempts" }, element("h2", {}, "Attempts"), element("ol", { class: "timeline" }, items), next);
}

/** Create the card with an attempt's request. Returns {root, show(run, attemptNumber)}. */
export function requestCard(signal) {
  const root = element("section", { class: "card request", "aria-label": "Request", hidden: true });
  let shown = null;
  function show(run, number) {
    const attempt = attemptsOf(run).find((each) => each.attempt === number);
    root.hidden = attempt === undefined;
    if (root.hidden || shown === `${number} ${attempt.outcome}`) return;
    shown = `${number} ${attempt.outcome}`;
    const load = () => read(runPath(run.run_id, "/request"), { query: { attempt: number }, signal }).then(requestOf, whyUnknown);
    root.replaceChildren(element("h2", {}, `Request of attempt ${number}`), place("the request", load, signal));
  }
  return { root, show };
}

function requestOf({ body: sent }) {
  const lines = [
    [sent.method, sent.url, sent.image, commandLine(sent.argv)].filter(Boolean).join(" "),
    ...Object.entries(sent.headers).map(([name, value]) => `${name}: ${value}`),
    ...Object.entries(sent.env).map(([name, value]) => `${name}=${value}`),
  ];
  const text = [lines.join("\n"), sent.body].filter(Boolean).join("\n\n");
  const notes = [`From version ${sent.job_version} of the job.`, text.includes("***") && "Secrets are shown as ***.", ...sent.notes];
  return [text && element("pre", { class: "json", tabindex: "0" }, text), element("p", { class: "soft" }, notes.filter(Boolean).join(" "))];
}

function whyUnknown(problem) {
  if (problem.status !== 404) throw problem;
  return element("p", { class: "soft" }, problem.message);
}
