// The job form's fields, derived from the job schema in /openapi.json. A field's `path` is its place in the job's JSON
// and in API errors. Its `kind` is text, long, number, choice, lines, pairs, json or flag (see form_field.js).

/** Fields in the "Execution" section. Fields that the form does not place elsewhere go to "More settings". */
const EXECUTION = ["timeout_s", "max_retries", "delivery", "priority", "overlap_policy", "misfire_policy", "labels"];

/** Presentation that the schema does not determine. */
const OVERRIDES = {
  schedule: { kind: "lines", isList: false, required: true },
  run_at: { required: true },
  tz: { list: "zones" },
  priority: { kind: "number", hint: "Priority within the team. 9 is the highest." },
  "target.url": { mode: "url" },
  "target.body": { kind: "long" },
};

const KINDS = { string: "text", integer: "number", number: "number", boolean: "flag", array: "lines", object: "pairs" };
const FORMAT_HINTS = { lines: "One per line.", pairs: "One NAME=VALUE per line." };

/** Return the field specs by section, given the OpenAPI document's `components.schemas`. */
export function jobFields(schemas) {
  const job = specsOf(schemas.JobRequest, "", ["target", "idempotency_key"]);
  const take = (path) => job.splice(job.findIndex((spec) => spec.path === path), 1)[0];
  const targets = schemas.JobRequest.properties.target.anyOf.map(({ $ref }) => schemas[$ref.split("/").pop()]);
  const typeOf = (target) => target.properties.type.enum[0];
  const options = targets.map((target) => [typeOf(target), typeOf(target)]);
  return {
    general: ["name", "team"].map(take),
    schedule: take("schedule"),
    runAt: take("run_at"),
    zone: take("tz"),
    type: { path: "target.type", label: "Type", kind: "choice", options, fallback: "http" },
    targets: Object.fromEntries(targets.map((target) => [typeOf(target), specsOf(target, "target.", ["type"])])),
    args: take("args"),
    execution: EXECUTION.map(take),
    more: job,
  };
}

function specsOf(schema, prefix, omitted) {
  const fields = Object.entries(schema.properties).filter(([name]) => !omitted.includes(name));
  return fields.map(([name, field]) => specOf(prefix + name, field, schema.required.includes(name)));
}

function specOf(path, field, required) {
  const type = (field.anyOf ?? [field]).find((option) => option.type !== "null");
  const kind = OVERRIDES[path]?.kind ?? (type.enum ? "choice" : (KINDS[type.type] ?? "json"));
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
