// Accessible tables. On a phone, CSS turns each row into a card, which removes the implicit table semantics, so the
// ARIA roles are explicit.

import { element } from "../lib/dom.js";

/** Create a table. `columns` is a list of {title, class, hidden}; a hidden title is shown only to screen readers.
 * `shape` is "dense" for rows that use two columns on a phone. */
export function table(label, columns, shape = null) {
  const heads = columns.map((column) =>
    element("th", { scope: "col", role: "columnheader", class: column.class }, column.hidden ? element("span", { class: "sr-only" }, column.title) : column.title),
  );
  const body = element("tbody", { role: "rowgroup" });
  const root = element(
    "table",
    { role: "table", "aria-label": label, class: shape },
    element("thead", { role: "rowgroup" }, element("tr", { role: "row" }, heads)),
    body,
  );
  return { root, body };
}

/** Create a row. Each cell is a string, an element or a list of them. The first cell is the row header. */
export function row(columns, cells, attributes = {}) {
  return element(
    "tr",
    { role: "row", ...attributes },
    cells.map((content, index) =>
      element(
        index === 0 ? "th" : "td",
        {
          ...(index === 0 ? { scope: "row", role: "rowheader" } : { role: "cell" }),
          class: columns[index].class,
          "data-title": columns[index].hidden ? null : columns[index].title,
        },
        element("div", { class: "cell" }, content ?? "–"),
      ),
    ),
  );
}
