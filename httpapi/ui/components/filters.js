// A filter bar whose values are kept in the page's URL, so that reload, Back and shared links work.

import { element } from "../lib/dom.js";
import { TimeInput } from "./time_input.js";

const DEBOUNCE_MS = 250;

/** Create a filter bar, and call `onChange(values)` after each change. It is not called for the initial values.
 *
 * A field is {name, label, type, options, placeholder, multiple, hasCaption}. `name` is the URL parameter. `type` is "search" (applied
 * while typing), "text" (the default; applied on Enter or blur), "select" (`options` is [[value, label]], the first being
 * the default) or "time" (entered in the display zone; the value is RFC 3339). A `multiple` text field has a list of values.
 * `hasCaption` makes the label visible.
 *
 * Returns {root, values(), set(changes), clear(), suggest(name, values)}. `values()` omits empty fields, so it can be passed
 * to the API as the query. `suggest` offers completions in a text field. */
export function filterBar(page, fields, onChange = () => {}) {
  const controls = new Map(fields.map((field) => [field.name, (field.type === "time" ? timeControlOf : controlOf)(field)]));
  const root = element("search", { class: "filters" }, [...controls.values()].map((control) => control.root));
  for (const [name, control] of controls) control.write(page.query.getAll(name));
  let applied = values();
  let isTyping = false;
  let timer = null;

  function values() {
    const entries = [...controls].map(([name, control]) => [name, control.read()]);
    return Object.fromEntries(entries.filter(([, value]) => value?.length));
  }

  function apply({ typed = false } = {}) {
    clearTimeout(timer);
    if (page.signal.aborted || JSON.stringify(values()) === JSON.stringify(applied)) return;
    applied = values();
    for (const name of controls.keys()) page.query.delete(name);
    for (const [name, value] of Object.entries(applied)) [value].flat().forEach((item) => page.query.append(name, item));
    // One search is one history entry, however many keystrokes it took.
    history[typed && isTyping ? "replaceState" : "pushState"](null, "", `${location.pathname}${page.query.size ? `?${page.query}` : ""}`);
    isTyping = typed;
    onChange(applied);
  }

  function set(changes) {
    for (const [name, value] of Object.entries(changes)) controls.get(name).write([value ?? []].flat());
    apply();
  }

  root.addEventListener("change", async ({ target }) => {
    await [...controls.values()].find((control) => control.root.contains(target)).parse?.();
    apply({ typed: target.type === "search" });
  });
  root.addEventListener("input", (event) => {
    if (event.target.type !== "search") return;
    clearTimeout(timer);
    timer = setTimeout(() => apply({ typed: true }), DEBOUNCE_MS);
  });
  return {
    root,
    values: () => applied,
    set,
    clear: () => set(Object.fromEntries(fields.map((field) => [field.name, null]))),
    suggest: (name, items) => controls.get(name).suggestions.replaceChildren(...items.map((value) => element("option", { value }))),
  };
}

function controlOf({ name, label, type = "text", options = [], placeholder = label, multiple = false, hasCaption = false }) {
  const id = `filter-${name}`;
  const suggestions = type === "text" ? element("datalist", { id: `${id}-values` }) : null;
  const attributes = { type, placeholder, list: suggestions?.id };
  const input =
    type === "select"
      ? element("select", { id }, options.map(([value, text]) => element("option", { value }, text)))
      : element("input", { id, autocomplete: "off", autocapitalize: "off", spellcheck: "false", ...attributes });
  const caption = element("label", { for: id, class: hasCaption ? "soft" : "sr-only" }, label);
  let written = { text: "", items: [] }; // An item may contain a comma, so text that was not edited is not split again.
  return {
    root: element("div", { class: `filter filter-${type}` }, caption, input, suggestions),
    suggestions,
    read() {
      if (multiple && input.value === written.text) return written.items;
      return multiple ? input.value.split(",").map((item) => item.trim()).filter(Boolean) : input.value.trim();
    },
    write(items) {
      const [first = ""] = items;
      if (type === "select") select(input, items.join(","));
      else input.value = multiple ? items.join(", ") : first;
      written = { text: input.value, items };
    },
  };
}

/** A text that is no time is marked, and the list keeps the time that it had. */
function timeControlOf({ name, label }) {
  const time = new TimeInput({ id: `filter-${name}`, "aria-describedby": `filter-${name}-error` });
  const error = element("p", { class: "field-error", id: `filter-${name}-error`, "aria-live": "polite", hidden: true });
  const showError = (message) => {
    error.hidden = message === null;
    error.textContent = message === null ? "" : `Not applied: ${message}`;
    time.control.ariaInvalid = message === null ? null : "true";
  };
  const caption = element("label", { for: time.control.id, class: "soft" }, label, time.zoneNote);
  return {
    root: element("div", { class: "filter filter-time" }, caption, time.control, error),
    parse: () => time.parse().then(() => showError(null), (problem) => showError(problem.message)),
    read: () => time.instant,
    write([instant]) {
      time.show(instant);
      showError(null);
    },
  };
}

/** A value from the URL that is not among the options is added, because ignoring it would silently widen the filter. */
function select(input, value) {
  if (value && ![...input.options].some((option) => option.value === value)) input.append(element("option", { value }, value));
  input.selectedIndex = Math.max([...input.options].findIndex((option) => option.value === value), 0);
}
