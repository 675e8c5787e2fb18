// The job form's fields, by section.

import { resolve, specsOf } from "./schema.js";

/** Fields in the section on timeout and retries. Fields that the form does not place elsewhere go to "More settings". */
const EXECUTION = ["timeout_s", "max_retries", "delivery", "priority", "overlap_policy", "misfire_policy"];
/** Fields in the section on the schedule, after the time zone. */
const TIMING = ["starts_at", "ends_at", "interval_mode", "jitter_s", "exclude_calendars", "move_ticks", "work_week", "max_runs", "dst_gap", "dst_fold"];

/** Presentation that the schema does not determine. */
const OVERRIDES = {
  schedule: { kind: "lines", isList: false, required: true, hint: "A cron expression such as 0 9 * * MON-FRI, or @hourly, or @every 5m. One per line." },
  run_at: { kind: "time", required: true, hint: "The job runs once, at this time." },
  starts_at: { kind: "time" },
  ends_at: { kind: "time" },
  work_week: { options: ["mon", "tue", "wed", "thu", "fri", "sat", "sun"].map((day) => [day, day]) },
  run_in: { required: true, hint: "The job runs once, this long after you save it, such as 90s, 1h30m or 3d." },
  tz: { list: "zones", implied: ["UTC"] },
  timeout_s: { implied: [60, 3600] },
  max_retries: { implied: [3] },
  misfire_policy: { implied: ["skip"] },
  interval_mode: { implied: ["anchored"] },
  "target.no_retry_codes": { implied: ["410"] },
  priority: { kind: "number", hint: "Priority within the team. 9 is the highest." },
  "notify.to": { hint: "One per line: an e-mail address, an Apprise URL or ${secret:NAME}. Leave this section empty to use the team's settings." },
  description: { kind: "long" },
  runbook_url: { kind: "text", mode: "url" },
  "target.url": { mode: "url" },
  "target.job_template": {
    kind: "json",
    rows: 16,
    hint: "A CronJob's jobTemplate as JSON, as printed by kubectl get cronjob NAME -o jsonpath={.spec.jobTemplate}.",
    remedy: "This form does not read YAML. For YAML, use horae job apply or horae k8s import.",
  },
};

/** Return the field specs by section, given the OpenAPI document's `components.schemas`. */
export function jobFields(schemas) {
  const omitted = ["target", "notify", "source", "runs_used", "finished", "previous_success_due_at", "first_tick_at", "hash_seed", "idempotency_key"];
  const job = specsOf(schemas.JobRequest, { omitted, overrides: OVERRIDES });
  const take = (path) => job.splice(job.findIndex((spec) => spec.path === path), 1)[0];
  const targets = schemas.JobRequest.properties.target.anyOf.map((option) => resolve(option, schemas));
  const typeOf = (target) => target.properties.type.enum[0];
  const options = targets.map((target) => [typeOf(target), typeOf(target)]);
  const targetSpecs = (target) => specsOf(target, { prefix: "target.", omitted: ["type"], overrides: OVERRIDES, schemas });
  return {
    name: take("name"),
    general: ["team", "description", "runbook_url", "labels"].map(take),
    schedule: take("schedule"),
    runAt: take("run_at"),
    runIn: take("run_in"),
    zone: take("tz"),
    timing: TIMING.map(take),
    type: { path: "target.type", label: "Type", kind: "choice", options, fallback: "http" },
    targets: Object.fromEntries(targets.map((target) => [typeOf(target), targetSpecs(target)])),
    args: take("args"),
    execution: EXECUTION.map(take),
    notify: specsOf(schemas.Notify, { prefix: "notify.", overrides: OVERRIDES }),
    more: job,
  };
}
