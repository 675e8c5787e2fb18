// Layout shared by the forms.

import { element } from "../lib/dom.js";
import { zoneNames } from "../lib/timezone.js";
import { bodyOf } from "./body.js";

/** Lay out fields. Those of a nested struct are collapsed unless one of them has a value. */
export function grid(fields) {
  const inGroup = (group) => fields.filter((field) => field.spec.group === group);
  const flat = (group) => element("div", { class: "fields" }, inGroup(group).map((field) => field.root));
  const root = flat(undefined);
  for (const group of new Set(fields.map((field) => field.spec.group).filter(Boolean))) {
    const open = Object.keys(bodyOf(inGroup(group)) ?? {}).length > 0;
    root.append(element("details", { class: "wide", open }, element("summary", {}, group), flat(group)));
  }
  return root;
}

/** Create the completions for a field whose spec has `list: "zones"`. */
export function zones() {
  return element("datalist", { id: "zones" }, zoneNames().map((name) => element("option", { value: name })));
}
