// The form for creating or editing a job, with a live preview of its schedule. All but the required fields are folded away.

import { element, uniqueId } from "../lib/dom.js";
import { at, bodyOf, parseTimes, showAtFields } from "./body.js";
import { busy, toastFailure } from "../components/dialogs.js";
import { FormField } from "./form_field.js";
import { grid, hasValues, zones } from "./layout.js";
import { livePreview } from "./live_preview.js";

export class JobForm {
  /** `specs` comes from jobFields, and `job` has the initial values. `save(body)` throws a Problem if the API rejects it. */
  constructor({ specs, job, verb, save, cancelUrl, signal }) {
    this.save = save;
    const field = (spec) => new FormField(spec, at(job, spec.path));
    this.name = field(specs.name);
    this.general = specs.general.map(field);
    this.schedule = field(specs.schedule);
    this.runAt = field(specs.runAt);
    this.runIn = field(specs.runIn);
    this.zone = field(specs.zone);
    this.timing = specs.timing.map(field);
    this.targets = Object.fromEntries(Object.entries(specs.targets).map(([type, own]) => [type, own.map((spec) => new FormField(spec, job.target?.type === type ? at(job, spec.path) : undefined))]));
    this.args = field(specs.args);
    this.execution = specs.execution.map(field);
    this.notify = specs.notify.map(field);
    this.more = specs.more.map(field);
    this.when = job.run_at ? this.runAt : this.schedule;
    this.type = field(specs.type);
    this.summary = element("div", { role: "alert" });
    this.submitButton = element("button", { type: "submit", class: "primary" }, verb);
    this.root = this.#layout({ job, cancelUrl, signal });
    this.root.addEventListener("submit", (event) => {
      event.preventDefault();
      busy(this.submitButton, () => this.#submit());
    });
  }

  /** Show the form's times in the current display zone, and keep what the user has entered. */
  async showInZone() {
    await Promise.all([this.runAt, ...this.timing].map((field) => field.time?.showInZone()));
    this.preview.refresh();
  }

  get isOnce() {
    return this.when !== this.schedule;
  }

  /** The fields that decide when the job runs. */
  get timeFields() {
    return [this.when, this.zone, ...this.timing];
  }

  /** The fields that apply to the selected schedule mode and target type. */
  get fields() {
    return [this.name, this.when, this.type, ...this.targets[this.type.value], this.args, this.zone, ...this.timing, ...this.general, ...this.execution, ...this.notify, ...this.more];
  }

  /** The request body, or null if a field is invalid. */
  get body() {
    const body = bodyOf(this.fields);
    return body === null ? null : { ...body, target: { type: this.type.value, ...body.target } };
  }

  #layout({ job, cancelUrl, signal }) {
    // The values that a new job starts with, such as the user's team and time zone, do not open a section.
    const fold = (title, fields, content = grid(fields)) => element("details", { open: "job_id" in job && hasValues(fields) }, element("summary", {}, title), content);
    const isOptional = (field) => !field.spec.required;
    this.preview = livePreview({ form: this, job, signal });
    return element(
      "form",
      { class: "job", novalidate: true },
      element("div", { class: "card" }, this.name.root, this.#modes(), this.schedule.root, this.runAt.root, this.runIn.root),
      this.preview.root,
      card("Target", grid([this.type]), this.#targetFields((field) => field.spec.required)),
      element(
        "div",
        { class: "card folds" },
        fold("Target options", [...this.targets[this.type.value].filter(isOptional), this.args], element("div", { class: "place" }, this.#targetFields(isOptional), this.args.root)),
        fold("Time zone and schedule options", [this.zone, ...this.timing]),
        fold("Team, description and labels", this.general),
        fold("Timeout, retries and overlap", this.execution),
        fold("Notifications", this.notify),
        fold("More settings", this.more),
        zones(),
      ),
      this.summary,
      element("div", { class: "actions" }, this.submitButton, element("a", { class: "button", href: cancelUrl }, "Cancel")),
    );
  }

  #modes() {
    const name = uniqueId("when");
    const mode = (label, when) => {
      const input = element("input", { type: "radio", name, checked: this.when === when });
      input.addEventListener("change", () => {
        this.when = when;
        adjust();
        this.preview.refresh();
      });
      return element("label", {}, input, label);
    };
    const adjust = () => {
      for (const field of [this.schedule, this.runAt, this.runIn]) field.root.hidden = field !== this.when;
      this.zone.root.hidden = this.isOnce;
    };
    adjust();
    return element("fieldset", {}, element("legend", {}, "Frequency"), element("div", { class: "radios" }, mode("On a schedule", this.schedule), mode("Once", this.runAt), mode("After a delay", this.runIn)));
  }

  /** Lay out some fields of each target type, and show only those of the selected type. */
  #targetFields(isIncluded) {
    const groups = Object.entries(this.targets).map(([type, fields]) => [type, grid(fields.filter(isIncluded))]);
    const adjust = () => groups.forEach(([type, group]) => (group.hidden = type !== this.type.value || !group.childElementCount));
    this.type.control.addEventListener("change", adjust);
    adjust();
    return groups.map(([, group]) => group);
  }

  async #submit() {
    this.summary.replaceChildren();
    for (const field of this.fields) field.showError(null);
    await parseTimes(this.fields);
    const body = this.body;
    if (body === null) {
      this.preview.refresh(); // restores the schedule's error message
      this.#showErrors("Some fields are invalid.", []);
      return;
    }
    try {
      await this.save(body);
    } catch (problem) {
      if (!this.root.isConnected) return toastFailure(problem); // The user has left the page.
      const others = showAtFields(this.fields, problem.errors);
      this.#showErrors(problem.message, others, problem.outcome === "indefinite");
    }
  }

  /** Show the error summary and focus the first invalid field. `others` are errors without a field. */
  #showErrors(summary, others, mayBeSaved = false) {
    const invalid = this.fields.filter((field) => field.control.hasAttribute("aria-invalid"));
    this.summary.replaceChildren(
      element(
        "div",
        { class: "notice failure" },
        element("p", {}, summary),
        element(
          "ul",
          {},
          invalid.map((field) => element("li", {}, element("a", { href: `#${field.control.id}` }, field.spec.label), `: ${field.error.textContent}`)),
          others.map(({ path, message }) => element("li", {}, `${path} ${message}`)),
        ),
        mayBeSaved ? element("p", {}, "The job may have been saved. It is safe to try again.") : null,
      ),
    );
    (invalid[0]?.control ?? this.submitButton).focus();
  }
}

function card(title, ...content) {
  const id = uniqueId("part");
  return element("section", { class: "card", "aria-labelledby": id }, element("h2", { id }, title), content);
}
