// The schedule preview in the job form, updated as the user types. The node computes it as a dry run of the save.

import { element } from "../lib/dom.js";
import { request, Problem } from "../lib/api.js";
import { localizeTimes } from "../lib/format.js";
import { previewOf } from "../components/preview.js";
import { newIdempotencyKey } from "../lib/repeats.js";
import { bodyOf, parseTimes, showAtFields } from "./body.js";

const DEBOUNCE_MS = 250;
const TICKS = 10;

/** Create the preview for a JobForm. `job` has the form's initial values. Returns {root, refresh}. */
export function livePreview({ form, job, signal }) {
  const box = element("div", { class: "place", "aria-live": "polite", id: "preview" });
  const note = (text) => element("p", { class: "soft" }, text);
  // Stand-ins for the fields that do not affect the ticks, so that the preview works before they are filled in.
  const rest = { name: job.name ?? newIdempotencyKey(), team: job.team, all_nodes: job.all_nodes, target: { type: "noop" } };
  const invalidText = () => (form.isOnce ? "Invalid time." : "Invalid schedule.");
  let latestRequest = 0;
  let timer = null;

  async function load() {
    const requestId = ++latestRequest;
    const fields = form.timeFields;
    const isLatest = () => requestId === latestRequest && !signal.aborted;
    try {
      const content = await contentOf(fields, isLatest);
      if (isLatest()) box.replaceChildren(...content.filter(Boolean));
    } catch (problem) {
      if (!isLatest()) return;
      if (!(problem instanceof Problem)) throw problem;
      box.replaceChildren(...failureOf(problem, fields, invalidText()));
    }
  }

  async function contentOf(fields, isLatest) {
    if (!form.when.control.value.trim()) return [note(`Enter a ${form.isOnce ? "time" : "schedule"} to preview it.`)];
    await parseTimes(fields);
    const timing = bodyOf(fields);
    if (timing === null) return [element("p", { class: "text-bad" }, invalidText())];
    const options = { query: { n: TICKS, job_id: job.job_id }, body: { ...rest, ...timing }, signal };
    const preview = await (await request("POST", "/v1/jobs:preview", options)).json();
    if (isLatest()) for (const field of fields) field.showError(null);
    if (job.job_id) return previewOf(preview);
    const isExample = timing.jitter_s || preview.schedule.some((line) => /\bH\b/.test(line));
    return [...previewOf(preview), isExample && note("The H values and the jitter are examples. The job gets its own when it is created.")];
  }

  const refresh = () => {
    clearTimeout(timer);
    timer = setTimeout(load, DEBOUNCE_MS);
  };
  for (const field of [form.schedule, form.runAt, form.runIn, form.zone, ...form.timing]) field.control.addEventListener("input", refresh);
  load();
  return { refresh: load, root: element("section", { class: "card aside", "aria-label": "Schedule preview" }, element("h2", {}, "Preview"), box) };
}

function failureOf(problem, fields, invalidText) {
  const isInvalid = showAtFields(fields, problem.errors).length < problem.errors.length;
  const details = problem.errors.map(({ path, message }) => `${path} ${message}`).join("; ");
  return [element("p", { class: "text-bad" }, isInvalid ? invalidText : "No preview is available."), element("p", { class: "soft" }, localizeTimes(details || problem.message))];
}
