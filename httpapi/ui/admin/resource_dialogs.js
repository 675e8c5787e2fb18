// The dialogs that create, edit and delete a resource.

import { element, uniqueId } from "../lib/dom.js";
import { loadOpenApi, Problem, write } from "../lib/api.js";
import { busy, confirmAction, toast, toastFailure } from "../components/dialogs.js";
import { errorNotice } from "../components/problems.js";
import { at, bodyOf, parseTimes, showAtFields } from "../form/body.js";
import { FieldError, FormField } from "../form/form_field.js";
import { grid, zones } from "../form/layout.js";
import { specsOf } from "../form/schema.js";

/** Show a modal dialog. It is removed from the document when it closes, or when the user leaves the page. */
export function showDialog(page, title, ...content) {
  const id = uniqueId("dialog");
  const dialog = element("dialog", { class: "roomy", "aria-labelledby": id }, element("h2", { id }, title), content);
  dialog.addEventListener("close", () => dialog.remove());
  page.signal.addEventListener("abort", () => dialog.close());
  document.body.append(dialog);
  dialog.showModal();
  return dialog;
}

export function closeButton(label) {
  return element("button", { type: "button", on: { click: (event) => event.target.closest("dialog").close() } }, label);
}

/** Show a form for the request type `schema`, if any, after the `extra` field specs. `omitted` and `overrides` are as for specsOf().
 * `save(body)` is called on submit, and the dialog stays open with its errors if it throws. */
export async function showForm(page, { title, verb, schema, extra = [], omitted, overrides, values = {}, save }) {
  const { schemas } = (await loadOpenApi(page.signal)).components;
  if (page.signal.aborted) return;
  const specs = [...extra, ...(schema ? specsOf(schemas[schema], { omitted, overrides, schemas }) : [])];
  const fields = specs.map((spec) => new FormField(spec, at(values, spec.path)));
  const summary = element("div", { role: "alert" });
  const submit = element("button", { type: "submit", class: "primary" }, verb);
  const actions = element("div", { class: "actions" }, submit, closeButton("Cancel"));
  const form = element("form", { method: "dialog", novalidate: true }, grid(fields), zones(), summary, actions);
  const dialog = showDialog(page, title, form);

  async function send() {
    summary.replaceChildren();
    for (const field of fields) field.showError(null);
    await parseTimes(fields);
    const body = bodyOf(fields);
    try {
      if (body !== null) {
        await save(body);
        dialog.close();
      }
    } catch (problem) {
      const errors = showAtFields(fields, problem.errors);
      const isAtFields = problem.errors?.length > 0 && errors.length === 0;
      if (!dialog.open) toastFailure(problem);
      else if (!isAtFields) summary.replaceChildren(errorNotice({ message: problem.message, outcome: problem.outcome, errors }));
    }
    const invalid = fields.filter((field) => field.control.hasAttribute("aria-invalid"));
    for (const field of invalid) field.root.closest("details")?.setAttribute("open", "");
    invalid[0]?.control.focus();
    if (invalid.length === 0) summary.scrollIntoView({ block: "nearest" });
  }

  form.addEventListener("submit", (event) => {
    event.preventDefault();
    busy(submit, send);
  });
}

/** Return the spec of a name that becomes part of the request's path, where the API cannot report every error. */
export function nameSpec(path, hint) {
  const read = (text) => {
    const name = text.trim();
    if (/[/:{}]|^\.+$/.test(name)) throw new FieldError("must start with a letter or digit, and must not contain / : { }");
    return name || null;
  };
  return { path, label: "Name", kind: "text", required: true, hint, read };
}

/** Replace the resource at `path` if it still has `version`. Version 0 creates it, and `nameField` then gets a conflict. */
export function put(path, body, version, nameField = null) {
  const taken = nameField && [{ path: nameField, message: "already exists; edit it in the list, or choose another name" }];
  return conditional("PUT", path, { body }, version, taken ?? []);
}

/** Ask for confirmation, then delete the resource at `path`, if it still has `version`. Resolves to true if it was deleted.
 * With `onConflict`, status 409 closes the dialog, which resolves to `onConflict(problem)`. */
export function confirmDelete({ path, query, version, done, onConflict, ...dialog }) {
  const act = async () => {
    try {
      await conditional("DELETE", path, { query }, version, []);
    } catch (problem) {
      if (onConflict && problem.status === 409) return onConflict(problem);
      throw problem;
    }
    toast(done);
    return true;
  };
  return confirmAction({ ...dialog, danger: true, act });
}

async function conditional(method, path, { body, query }, version, errors) {
  try {
    await write(method, path, body, { query, version: version === undefined ? null : `"${version}"` });
  } catch (problem) {
    throw problem.status === 412 ? new Problem({ status: 412, detail: problem.message, errors }) : problem;
  }
}
