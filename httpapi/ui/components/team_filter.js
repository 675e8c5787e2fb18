// The filters that name a team, a label or a job, and their completions.

import { LIST_LIMIT_MAX, Problem, read, readLocal } from "../lib/api.js";
import { coalesce } from "../lib/clock.js";
import { identity } from "../lib/identity.js";
import { filterBar } from "./filters.js";

const JOB_ID = /^[0-9A-HJKMNP-TV-Z]{26}$/;
const SUGGESTED_JOBS = 20;
const SUGGEST_AFTER_MS = 200;

/** Create a filterBar() that starts with a team field, unless the user's token is limited to one team. */
export function teamFilterBar(page, fields, onChange) {
  if (identity()?.team) return filterBar(page, fields, onChange);
  const filters = filterBar(page, [{ name: "team", label: "Team" }, ...fields], onChange);
  const suggest = () =>
    readLocal("/v1/teams", { query: { limit: LIST_LIMIT_MAX }, signal: page.signal })
      .then(({ body }) => filters.suggest("team", body.items.map(({ team }) => team)))
      .catch(() => {}); // The field also works without suggestions.
  filters.root.addEventListener("focusin", suggest, { once: true });
  return filters;
}

/** Offer completions in the fields `team` and `label` once the bar gets the focus. The fields also work without them. */
export function suggestTeamsAndLabels(filters, signal) {
  const items = (path, query) => readLocal(path, { query, signal }).then(({ body }) => body.items, () => []);
  const suggest = async () => {
    const [teams, labels] = await Promise.all([items("/v1/teams", { limit: LIST_LIMIT_MAX }), items("/v1/labels", {})]);
    filters.suggest("team", teams.map(({ team }) => team));
    filters.suggest("label", labels.flatMap(({ name, values }) => values.map((value) => `${name}=${value}`)));
  };
  filters.root.addEventListener("focusin", suggest, { once: true });
}

/** Return the field for a job's name. It takes over the `job_id` of a link. */
export function jobField(page) {
  if (page.query.has("job_id")) page.query.set("job", page.query.get("job_id"));
  page.query.delete("job_id");
  return { name: "job", label: "Job", placeholder: "Job name" };
}

/** Complete the name in a jobField() while the user types. The field also works without that. */
export function suggestJobs(filters, signal) {
  const input = filters.root.querySelector("#filter-job");
  const suggest = () =>
    readLocal("/v1/jobs", { query: { prefix: input.value.trim(), team: filters.values().team, limit: SUGGESTED_JOBS }, signal })
      .then(({ body }) => filters.suggest("job", [...new Set(body.items.map(({ name }) => name))]))
      .catch(() => {});
  input.addEventListener("input", coalesce(suggest, SUGGEST_AFTER_MS, signal));
}

/** Return a bar's values with the API's `job_id` in place of `job`. Throws a Problem unless one team has, or had, a job of that name. */
export async function withJobId({ job: name, ...values }, signal) {
  if (name === undefined) return values;
  const named = async (path) => (await read(path, { query: { name, team: values.team }, signal })).body.items;
  const live = await named("/v1/jobs");
  const jobs = live.length > 0 ? live : await named("/v1/deleted-jobs"); // A team's last deleted job comes first.
  const owners = new Set(jobs.map(({ team }) => team));
  if (owners.size > 1) {
    const teams = [...owners].sort().join(", ");
    throw new Problem({ status: 409, detail: `Several teams have a job named ${name}. Enter one of them in the Team filter: ${teams}.` });
  }
  if (jobs.length === 0 && !JOB_ID.test(name)) {
    throw new Problem({ status: 404, detail: `No job${values.team ? ` of team ${values.team}` : ""} is named ${name}.` });
  }
  return { ...values, job_id: jobs[0]?.job_id ?? name };
}
