// The job form's fields, derived from the job schema in /openapi.json. A field's `path` is its place in the job's JSON
// and in API errors. Its `kind` is text, long, number, time, choice, lines, pairs, json or flag (see form_field.js).

/** Fields in the "Execution" section. Fields that the form does not place elsewhere go to "More settings". */
const EXECUTION = ["timeout_s", "max_retries", "delivery", "priority", "overlap_policy", "misfire_policy", "labels"];

/** Presentation that the schema does not determine. */
const OVERRIDES = {
  schedule: { kind: "lines", isList: false, required: true },
  run_at: { kind: "time", required: true, hint: "The job runs once, at this time." },
  tz: { list: "zones" },
  priority: { kind: "number", hint: "Priority within the team. 9 is the highest." },
  "notify.on": { hint: "One per line: dead, failed, recovered, late, skipped or output. The default is dead and recovered." },
  "notify.to": { hint: "One per line: an e-mail address, an Apprise URL or ${secret:NAME}. Leave this section empty to use the team's settings." },
  "target.url": { mode: "url" },
  "target.job_template": { kind: "json", rows: 16, hint: "A CronJob's jobTemplate as JSON, as printed by kubectl get cronjob NAME -o jsonpath={.spec.jobTemplate}." },
};

const KINDS = { string: "text", integer: "number", number: "number", boolean: "flag", array: "lines", object: "pairs" };
/** A string that may be longer than this gets a text area. */
const LINE_LENGTH_MAX = 8192;
const FORMAT_HINTS = { lines: "One per line.", pairs: "One NAME=VALUE per line." };

/** Return the field specs by section, given the OpenAPI document's `components.schemas`. */
export function jobFields(schemas) {
  const job = specsOf(schemas.JobRequest, "", ["target", "notify", "source", "idempotency_key"]);
  const take = (path) => job.splice(job.findIndex((spec) => spec.path === path), 1)[0];
  const targets = schemas.JobRequest.properties.target.anyOf.map((option) => resolve(option, schemas));
  const typeOf = (target) => target.properties.type.enum[0];
  const options = targets.map((target) => [typeOf(target), typeOf(target)]);
  return {
    general: ["name", "team"].map(take),
    schedule: take("schedule"),
    runAt: take("run_at"),
    zone: take("tz"),
    type: { path: "target.type", label: "Type", kind: "choice", options, fallback: "http" },
    targets: Object.fromEntries(targets.map((target) => [typeOf(target), specsOf(target, "target.", ["type"], schemas)])),
    args: take("args"),
    execution: EXECUTION.map(take),
    notify: specsOf(schemas.Notify, "notify.", []),
    more: job,
  };
}

function resolve({ $ref }, schemas) {
  return schemas[$ref.split("/").pop()];
}

/** Return a spec for each field. With `schemas`, a nested struct is replaced by its fields, which are all optional. */
function specsOf(schema, prefix, omitted, schemas = null) {
  const fields = Object.entries(schema.properties).filter(([name]) => !omitted.includes(name));
  return fields.flatMap(([name, field]) => {
    const nested = schemas && (field.anyOf ?? [field]).find((option) => option.$ref);
    if (!nested) return specOf(prefix + name, field, schema.required.includes(name));
    const inner = specsOf({ ...resolve(nested, schemas), required: [] }, `${prefix}${name}.`, [], schemas);
    return inner.map((spec) => ({ ...spec, group: field.title }));
  });
}

function kindOf(type, field) {
  if (type.enum) return "choice";
  if (type.type === "string" && (field.maxLength ?? type.maxLength) > LINE_LENGTH_MAX) return "long";
  if (type.format === "date-time") return "time";
  const items = { array: type.items, object: type.additionalProperties }[type.type];
  const isStructured = ["array", "object"].includes(type.type) && !items?.type && !items?.enum;
  return isStructured ? "json" : (KINDS[type.type] ?? "json");
}

function specOf(path, field, required) {
  const type = (field.anyOf ?? [field]).find((option) => option.type !== "null");
  const kind = OVERRIDES[path]?.kind ?? kindOf(type, field);
  const fallback = typeof field.default === "object" ? undefined : field.default;
  const choices = (type.enum ?? []).map((value) => [value, value]);
  return {
    path,
    label: field.title ?? path,
    hint: [field.description.replaceAll("`", ""), FORMAT_HINTS[kind]].filter(Boolean).join(" "),
    kind,
    required,
    fallback,
    options: fallback === undefined ? [["", "default"], ...choices] : choices,
    isList: kind === "lines",
    wide: kind === "json" || (required && path.startsWith("target.")),
    ...OVERRIDES[path],
  };
}
