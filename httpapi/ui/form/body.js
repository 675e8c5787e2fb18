// Conversion between form fields and a request's JSON.

import { isMap, toJson } from "../lib/json.js";
import { FieldError } from "./form_field.js";

/** Return the value at a dotted path, or undefined. */
export function at(body, path) {
  return path.split(".").reduce((value, name) => value?.[name], body);
}

/** Wait until the time fields have the values of their texts. Call this before bodyOf(). */
export async function parseTimes(fields) {
  await Promise.all(fields.filter((field) => field.time).map((field) => field.parseTime()));
}

/** Return the request body for the fields, omitting empty and default values. If any field is invalid, show its error
 * and return null. */
export function bodyOf(fields) {
  const body = {};
  let isValid = true;
  for (const field of fields) {
    try {
      const value = field.value;
      if (field.spec.required && value === null) throw new FieldError("is required");
      if (value !== null && value !== field.spec.fallback) put(body, field.path, value);
    } catch (error) {
      if (!(error instanceof FieldError)) throw error;
      field.showError(error.message);
      isValid = false;
    }
  }
  return isValid ? body : null;
}

function put(body, path, value) {
  const names = path.split(".");
  const last = names.pop();
  let place = body;
  for (const name of names) place = place[name] ??= {};
  place[last] = value;
}

/** Return `stored` with the changes that the user made from `before` to `after`. What the form does not show is kept. */
export function withChanges(stored, before, after) {
  if (toJson(before) === toJson(after)) return stored;
  if (!isMap(stored) || !isMap(before) || !isMap(after)) return after;
  const names = new Set([stored, before, after].flatMap(Object.keys));
  const member = (map, name) => (Object.hasOwn(map, name) ? map[name] : undefined);
  return Object.fromEntries([...names].map((name) => [name, withChanges(...[stored, before, after].map((map) => member(map, name)))]));
}

/** Show API errors next to their fields, and return those that have no field. */
export function showAtFields(fields, errors = []) {
  return errors.filter(({ path, message }) => {
    const field = fieldFor(fields, path);
    field?.showError(path === field.path ? message : `${path} ${message}`);
    return field === null;
  });
}

/** Return the field that contains an API error path such as `schedule[1]` or `target.headers.X-A`, or null. */
function fieldFor(fields, path) {
  const parents = fields.filter((field) => path === field.path || path.startsWith(`${field.path}.`) || path.startsWith(`${field.path}[`));
  return parents.sort((a, b) => b.path.length - a.path.length)[0] ?? null;
}
