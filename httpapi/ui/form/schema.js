// Field specs, derived from the schemas in /openapi.json. A field's `path` is its place in the request's JSON and in API
// errors. Its `kind` is text, long, secret, number, duration, time, choice, set, lines, pairs, json or flag (see form_field.js).

const KINDS = { string: "text", integer: "number", number: "number", boolean: "flag", array: "lines", object: "pairs" };
/** A string that may be longer than this gets a text area. */
const LINE_LENGTH_MAX = 8192;
const FORMAT_HINTS = { lines: "One per line.", pairs: "One NAME=VALUE per line.", duration: "Units are allowed: 5m, 1h30m, 3d." };

export function resolve({ $ref }, schemas) {
  return schemas[$ref.split("/").pop()];
}

/** Return a spec for each field of a schema. `overrides` has, by path, the presentation that the schema does not determine.
 * With `schemas`, a nested struct is replaced by its fields, which are all optional. */
export function specsOf(schema, { prefix = "", omitted = [], overrides = {}, schemas = null }) {
  const fields = Object.entries(schema.properties).filter(([name]) => !omitted.includes(name));
  return fields.flatMap(([name, field]) => {
    const nested = schemas && (field.anyOf ?? [field]).find((option) => option.$ref);
    if (!nested) return specOf(prefix + name, field, schema.required.includes(name), overrides[prefix + name]);
    const inner = specsOf({ ...resolve(nested, schemas), required: [] }, { prefix: `${prefix}${name}.`, overrides, schemas });
    return inner.map((spec) => ({ ...spec, group: field.title }));
  });
}

function kindOf(type, field) {
  if (type.enum) return "choice";
  if (type.format === "date-time") return "time";
  if (type.items?.enum) return "set";
  if (KINDS[type.type] === "number" && field.anyOf?.some((option) => option.pattern)) return "duration";
  if (type.type === "string" && (field.maxLength ?? type.maxLength) > LINE_LENGTH_MAX) return "long";
  const items = { array: type.items, object: type.additionalProperties }[type.type];
  const isStructured = ["array", "object"].includes(type.type) && !items?.type && !items?.enum;
  return isStructured ? "json" : (KINDS[type.type] ?? "json");
}

function specOf(path, field, required, override = {}) {
  const type = (field.anyOf ?? [field]).find((option) => option.type !== "null");
  const kind = override.kind ?? kindOf(type, field);
  const fallback = typeof field.default === "object" && kind !== "set" ? undefined : field.default;
  const choices = (type.enum ?? type.items?.enum ?? []).map((value) => [value, value]);
  return {
    path,
    label: field.title ?? path,
    hint: [field.description.replaceAll("`", ""), FORMAT_HINTS[kind]].filter(Boolean).join(" "),
    kind,
    required,
    fallback,
    options: fallback === undefined ? [["", required ? "Select…" : "default"], ...choices] : choices,
    isList: kind === "lines",
    wide: kind === "json" || kind === "set" || (required && path.startsWith("target.")),
    ...override,
  };
}
