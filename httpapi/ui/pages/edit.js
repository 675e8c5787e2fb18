// The pages that create and edit a job.

import { element } from "../lib/dom.js";
import { defaultTeam } from "../lib/identity.js";
import { displayZone } from "../lib/timezone.js";
import { jobUrl } from "../lib/urls.js";
import { jobPath, loadOpenApi, Problem, read, write } from "../lib/api.js";
import { toast } from "../components/dialogs.js";
import { showResult } from "../jobs/job_actions.js";
import { toJson } from "../lib/json.js";
import { withChanges } from "../form/body.js";
import { jobFields } from "../form/job_fields.js";
import { JobForm } from "../form/job_form.js";
import { failure, loading } from "../components/view.js";

/** A request has these fields only to carry a job over from elsewhere. */
const PROGRESS_FIELDS = ["runs_used", "finished", "previous_success_due_at", "hash_seed"];
const MODIFIED = "The job was modified after you opened it. Reload the page and make your change again.";

async function loadSpecs(signal) {
  return jobFields((await loadOpenApi(signal)).components.schemas);
}

export async function showCreate(page) {
  page.title("New job");
  page.show(page.heading, loading("the form"));
  try {
    const form = createForm(page, await loadSpecs(page.signal));
    if (page.signal.aborted) return;
    const hadFocus = document.activeElement === page.heading;
    page.show(element("p", { class: "crumbs" }, element("a", { href: "/ui/jobs" }, "Jobs"), " / new"), element("div", { class: "head" }, page.heading), form.root);
    if (hadFocus) page.heading.focus({ preventScroll: true });
  } catch (problem) {
    if (!page.signal.aborted) page.show(page.heading, failure(problem, () => showCreate(page)));
  }
}

function createForm(page, specs) {
  const save = async (body) => {
    const created = await write("POST", "/v1/jobs", body);
    const { warnings = [] } = created;
    const place = (await isNewTeam(body.team)) ? ` in the new team ${body.team}` : "";
    toast([`Job created${place}.`, ...warnings].join(" "), place || warnings.length ? "warn" : "good");
    if (!page.signal.aborted) page.go(jobUrl(created.job_id));
  };
  const job = { team: defaultTeam() ?? undefined, tz: displayZone(), target: { type: "http" } };
  const form = new JobForm({ specs, job, verb: "Create job", save, cancelUrl: "/ui/jobs", signal: page.signal });
  page.onZoneChange = () => form.showInZone();
  return form;
}

/** Return whether a team exists only because of the job that was just created. */
async function isNewTeam(name) {
  if (!name || name === "default" || defaultTeam()) return false;
  const found = await read(`/v1/teams/${encodeURIComponent(name)}`).catch(() => null);
  return found?.body.version === 0 && found.body.jobs === 1;
}

export async function showEdit(page) {
  page.title("Edit job");
  page.show(page.heading, loading("the job"));
  try {
    const [{ body: job }, specs] = await Promise.all([read(jobPath(page.id), { signal: page.signal }), loadSpecs(page.signal)]);
    page.title(`Edit ${job.name}`);
    page.show(
      element("p", { class: "crumbs" }, element("a", { href: "/ui/jobs" }, "Jobs"), " / ", element("a", { href: jobUrl(page.id) }, job.name)),
      element("div", { class: "head" }, page.heading),
      ...managedWarning(job),
      editForm(page, specs, job).root,
    );
  } catch (problem) {
    if (!page.signal.aborted) page.show(page.heading, failure(problem, () => showEdit(page)));
  }
}

/** Return the warning, if any, that the next `horae job apply` will undo an edit. A copy of a job keeps its source. */
function managedWarning({ source, team, name }) {
  if (!source?.name.startsWith("files:") || source.keys[1] !== `${team}/${name}`) return [];
  const place = source.keys[0] === "-" ? "a manifest" : `${source.keys[0]} in ${source.name.slice("files:".length)}`;
  const text = `This job is managed by ${place}. Make the change there, because the next “horae job apply” undoes edits made here.`;
  return [element("p", { class: "notice", role: "note" }, text)];
}

function editForm(page, specs, job) {
  let before = null;
  const save = async (body) => {
    if (toJson(body) === toJson(before)) {
      toast("No changes to save.", "calm");
    } else {
      showResult("Saved", await replace(job, edited(job, before, body)));
    }
    if (!page.signal.aborted) page.go(jobUrl(page.id));
  };
  const form = new JobForm({ specs, job, verb: "Save", save, cancelUrl: jobUrl(page.id), signal: page.signal });
  before = form.body;
  page.onZoneChange = () => form.showInZone();
  return form;
}

/** Replace the definition of `job`, unless it has another by now. A pause or a resume makes a version too, but no conflict. */
async function replace(job, definition) {
  const put = (version) => write("PUT", jobPath(job.job_id), definition, { version: `"${version}"` });
  try {
    return await put(job.version);
  } catch (problem) {
    if (problem.status !== 412) throw problem;
    const { body: current } = await read(jobPath(job.job_id));
    const diff = await read(jobPath(job.job_id, "/diff"), { query: { from_version: job.version, to_version: current.version } }).catch(() => null);
    if (diff?.body.changes.length !== 0) throw new Problem({ status: 412, detail: MODIFIED });
    job.version = current.version; // A repeat of the save must be the same request.
    return put(job.version);
  }
}

/** Return the whole job with the form's changes. A merge patch would not do, because it cannot put a null into `args`. */
function edited(job, before, after) {
  const stored = Object.fromEntries(Object.entries(job).filter(([name]) => !PROGRESS_FIELDS.includes(name)));
  if (before.target.type !== after.target.type) stored.target = null;
  return { ...withChanges(stored, before, after), team: after.team ?? defaultTeam() ?? "default" };
}
