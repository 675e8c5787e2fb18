// Conversion between form fields and a request's JSON.

import { FieldError } from "./form_field.js";

/** Return the value at a dotted path, or undefined. */
export function at(body, path) {
  return path.split(".").reduce((value, name) => value?.[name], body);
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

/** Return the merge patch (RFC 7396) from `before` to `after`, or undefined if they are equal. */
export function patchOf(before, after) {
  if (isMap(before) && isMap(after)) {
    const patch = {};
    for (const name of new Set([...Object.keys(before), ...Object.keys(after)])) {
      const change = name in after ? patchOf(before[name], after[name]) : null;
      if (change !== undefined) patch[name] = change;
    }
    return Object.keys(patch).length ? patch : undefined;
  }
  return JSON.stringify(before) === JSON.stringify(after) ? undefined : after;
}

function isMap(value) {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

/** Return true if the value contains a null, which a merge patch would treat as a removal. */
export function hasInnerNull(value) {
  if (typeof value !== "object" || value === null) return value === null;
  return !Array.isArray(value) && Object.values(value).some(hasInnerNull);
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
