// A form field: its label, control, hint and error, and the conversion between its text and JSON.

import { element, uniqueId } from "../lib/dom.js";
import { localizeTimes } from "../lib/format.js";
import { formatJson, JsonText } from "../lib/json.js";
import { TimeInput } from "../components/time_input.js";

/** An invalid field value. The message is shown next to the field. */
export class FieldError extends Error {}

const AS_JSON = { kind: "json", rows: 6, hint: "Shown as JSON because a value is empty, or has line breaks or surrounding spaces." };

export class FormField {
  #timeError = null;

  constructor(baseSpec, value) {
    const spec = isLostInLines(baseSpec, value) ? { ...baseSpec, ...AS_JSON } : baseSpec;
    this.spec = spec;
    const id = uniqueId(spec.path.replaceAll(".", "-"));
    this.time = spec.kind === "time" ? new TimeInput({ id, required: spec.required === true }, value) : null;
    this.control = this.time?.control ?? controlOf(spec, id, value ?? spec.fallback ?? null);
    this.control.name = spec.path;
    this.error = element("p", { class: "field-error", id: `${id}-error`, hidden: true });
    const hint = spec.hint ? element("p", { class: "hint", id: `${id}-hint` }, spec.hint) : null;
    this.control.setAttribute("aria-describedby", [`${id}-error`, hint?.id].filter(Boolean).join(" "));
    const mark = spec.required ? element("span", { class: "soft" }, " required") : null;
    const label = element("label", { for: id }, spec.kind === "flag" ? [this.control, spec.label] : [spec.label, mark, this.time?.zoneNote]);
    const classes = `field${spec.wide ? " wide" : ""}${spec.kind === "flag" ? " check" : ""}`;
    this.root = element("div", { class: classes }, spec.kind !== "set" && label, spec.kind !== "flag" && this.control, hint, this.error);
    this.control.addEventListener("input", () => this.showError(null));
  }

  /** Have the node read the text of a time field. Until then, `value` is that of the previous text. */
  async parseTime() {
    this.#timeError = await this.time.parse().then(() => null, (problem) => new FieldError(problem.message));
  }

  get path() {
    return this.spec.path;
  }

  /** The JSON value, or null if the field is empty. Throws FieldError if it is invalid. */
  get value() {
    if (this.spec.kind === "flag") return this.control.checked;
    if (this.#timeError) throw this.#timeError;
    if (this.time) return this.time.instant;
    if (this.spec.kind === "set") return readSet(this.control, this.spec);
    return (this.spec.read ?? READERS[this.spec.kind])(this.control.value, this.spec);
  }

  /** Show an error message, or clear it if the argument is null. */
  showError(message) {
    this.error.hidden = message === null;
    this.error.textContent = localizeTimes(message ?? "");
    if (message === null) this.control.removeAttribute("aria-invalid");
    else this.control.setAttribute("aria-invalid", "true");
    for (let node = this.root; node && message !== null; node = node.parentElement) if (node.matches("details")) node.open = true;
  }
}

/** Return true if a value would not survive a round trip through the lines of a text area. */
function isLostInLines(spec, value) {
  const breaks = (text) => /[\r\n]/.test(text);
  if (spec.kind === "long") return value?.includes("\r") ?? false; // A text area turns CRLF into LF.
  if (spec.isList) return (value ?? []).some((item) => item === "" || breaks(item));
  if (spec.kind !== "pairs") return false;
  return Object.entries(value ?? {}).some((pair) => pair[0].includes("=") || pair.some((part) => part !== part.trim() || breaks(part)));
}

function controlOf(spec, id, value) {
  const attributes = { id, required: spec.required === true, autocomplete: "off", "aria-required": spec.required ? "true" : null };
  if (spec.kind === "flag") return element("input", { id, type: "checkbox", checked: value === true });
  if (spec.kind === "choice") return element("select", { id }, spec.options.map(([one, label]) => element("option", { value: one, selected: one === (value ?? "") }, label)));
  if (spec.kind === "set") return setControl(spec, id, value);
  const text = WRITERS[spec.kind](value);
  // A password input would drop the line breaks of a key, and make the browser offer to save the value.
  if (spec.kind === "secret") return element("textarea", { ...attributes, class: "masked", rows: 3, spellcheck: "false" });
  if (["lines", "pairs", "json", "long"].includes(spec.kind)) return element("textarea", { ...attributes, rows: spec.rows ?? 2, spellcheck: "false" }, text);
  const mode = spec.kind === "number" ? "decimal" : (spec.mode ?? null);
  return element("input", { ...attributes, type: "text", inputmode: mode, list: spec.list, spellcheck: "false", value: text });
}

/** Create a checkbox for each option. A set that can be null also gets "Use the default", since null and empty differ. */
function setControl(spec, id, value) {
  const box = (item, checked) => element("input", { type: "checkbox", value: item, checked });
  const boxes = spec.options.map(([item]) => box(item, value?.includes(item)));
  const labels = boxes.map((input) => element("label", {}, input, input.value));
  if (spec.fallback === null) {
    const useDefault = box("", value === null);
    useDefault.addEventListener("input", () => boxes.forEach((input) => (input.checked = false)));
    boxes.forEach((input) => input.addEventListener("input", () => (useDefault.checked = false)));
    labels.unshift(element("label", {}, useDefault, "Use the default"));
  }
  return element("fieldset", { id, tabindex: "-1" }, element("legend", {}, spec.label), element("div", { class: "radios" }, labels));
}

function readSet(control, spec) {
  const items = [...control.querySelectorAll(":checked")].map((input) => input.value);
  const isDefault = items.includes("") || (spec.fallback?.length === items.length && spec.fallback.every((item) => items.includes(item)));
  return isDefault ? null : items;
}

const NUMBER = /^-?[0-9]+([.][0-9]+)?$/;

function readNumber(text) {
  const trimmed = text.trim();
  if (!trimmed) return null;
  if (!NUMBER.test(trimmed)) throw new FieldError("must be a number, such as 60 or 0.5");
  return Number(trimmed);
}

const plain = (value) => (value === null ? "" : String(value));
const WRITERS = {
  text: plain,
  long: plain,
  secret: plain,
  number: plain,
  duration: plain,
  lines: (value) => (Array.isArray(value) ? value.join("\n") : plain(value)),
  pairs: (value) => Object.entries(value ?? {}).map(([name, one]) => `${name}=${one}`).join("\n"),
  json: (value) => (value === null ? "" : formatJson(value)),
};

const READERS = {
  text: (text) => text.trim() || null,
  long: (text) => text || null,
  choice: (text) => text || null,
  secret: (text) => text || null,
  number: readNumber,
  duration: (text) => (NUMBER.test(text.trim()) ? Number(text) : text.trim() || null), // The server parses units.
  lines: (text, spec) => {
    const lines = text.split("\n").map((line) => (spec.isList ? line : line.trim())).filter((line) => line !== "");
    if (spec.isList) return lines.length ? lines : null;
    return lines.length > 1 ? lines : (lines[0] ?? null);
  },
  pairs: (text) => {
    const pairs = new Map();
    for (const line of text.split("\n").filter((part) => part.trim())) {
      const sign = line.indexOf("=");
      if (sign <= 0) throw new FieldError(`“${line.trim()}” must be NAME=VALUE`);
      const name = line.slice(0, sign).trim();
      if (pairs.has(name)) throw new FieldError(`has ${name} twice`);
      pairs.set(name, line.slice(sign + 1).trim());
    }
    return pairs.size ? Object.fromEntries(pairs) : null;
  },
  json: (text, spec) => {
    if (!text.trim()) return null;
    try {
      return JSON.parse(text) === null ? null : new JsonText(text);
    } catch (error) {
      throw new FieldError(`is not valid JSON: ${error.message}. ${spec.remedy ?? ""}`.trim());
    }
  },
};
