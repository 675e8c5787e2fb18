// The list page that tasks, teams, groups, tokens, secrets, calendars and the audit log share.

import { element, keepFocus } from "../lib/dom.js";
import { read } from "../lib/api.js";
import { identity } from "../lib/identity.js";
import { withAction } from "../components/dialogs.js";
import { filterBar } from "../components/filters.js";
import { row, table } from "../components/table.js";
import { asOf, empty, failed, loading, staleNotice } from "../components/view.js";

const ROWS = 100;
const SEARCH_PAGE = 500;
/** A filter can leave a page short or empty, so one load follows up to this many cursors. */
const REQUESTS_MAX = 20;

/** Show the items of the API list at `path`, and return a function that reloads them.
 *
 * `columns` are as for table(), plus `cell(item)`. `filters` are as for filterBar(), and are sent to the API. If there is a
 * `searchText(item)`, a search field matches against it in the browser. `create` is the page's main button, if any. `none` is
 * the title and the advice for an empty list. `render(items)` replaces the table. */
export function showList(page, { title, intro, path, columns, render = (items) => itemTable(title, columns, items), filters = [], searchText = null, create = null, none }) {
  const search = searchText ? [{ name: "q", label: "Search", type: "search" }] : [];
  const bar = filterBar(page, [...search, ...filters], () => load({ wanted: ROWS }));
  const content = element("div", { class: "place" }, loading(title.toLowerCase()));
  const when = element("span", { role: "status" });
  const more = button("Show more", () => load({ wanted: shown.items.length + ROWS, after: shown }));
  let shown = { items: [], cursor: null };
  let latest = 0;

  async function fetchItems(wanted, after) {
    const { q = "", ...query } = bar.values();
    const found = { items: [...(after?.items ?? [])], cursor: after?.cursor ?? null };
    const requestId = latest;
    for (let sent = 0; requestId === latest && (sent < REQUESTS_MAX || !found.items.length); sent += 1) {
      if (sent === REQUESTS_MAX) when.replaceChildren("Searching…");
      const paging = { limit: q ? SEARCH_PAGE : ROWS, cursor: found.cursor };
      const { body, staleSeconds } = await read(path, { query: { ...query, ...paging }, signal: page.signal });
      found.items.push(...body.items.filter((item) => !q || searchText(item).toLowerCase().includes(q.toLowerCase())));
      Object.assign(found, { cursor: body.next_cursor, staleSeconds });
      if (found.cursor === null || found.items.length >= wanted) break;
    }
    return found;
  }

  async function load({ wanted = Math.max(shown.items.length, ROWS), after = null } = {}) {
    const requestId = ++latest;
    if (after === null) more.hidden = true; // Its cursor may belong to other filters.
    try {
      const found = await fetchItems(wanted, after);
      if (requestId !== latest || page.signal.aborted) return;
      shown = found;
      more.hidden = found.cursor === null;
      when.replaceChildren(asOf());
      keepFocus(content, () => content.replaceChildren(...[staleNotice(found.staleSeconds), draw()].filter(Boolean)));
    } catch (problem) {
      if (requestId !== latest || page.signal.aborted) return;
      // After a rejected request, the old rows would look like the result of the new filters.
      if (problem.status >= 400 && problem.status < 500) content.replaceChildren();
      failed(content, problem, () => load());
    }
  }

  function draw() {
    if (shown.items.length === 0) {
      if (shown.cursor !== null) return empty("No matches so far.", "Select Show more to search further.");
      return Object.keys(bar.values()).length ? empty("No matches.", button("Clear the filters", bar.clear)) : empty(...none);
    }
    return render(shown.items);
  }

  page.title(title);
  const head = element("div", { class: "head" }, page.heading, when, button("Refresh", () => load()), create);
  page.show(head, element("p", { class: "soft" }, intro), bar.root, content, more);
  load();
  return () => load();
}

export function itemTable(title, columns, items) {
  const { root, body } = table(title, columns);
  body.append(...items.map((item) => row(columns, columns.map((column) => column.cell(item)))));
  return root;
}

export function button(label, act, attributes = {}) {
  return withAction(element("button", { type: "button", ...attributes }, label), async () => void (await act()));
}

/** Return the column of row buttons. `actions` maps a label to a function of the item. `skip(label, item)` omits a button. */
export function actionsColumn(nameOf, actions, skip = () => false) {
  const buttonFor = (item, label) => {
    const name = `${label} ${nameOf(item)}`;
    return button(label, () => actions[label](item), { class: "small", "aria-label": name, "data-key": name });
  };
  const cell = (item) => Object.keys(actions).filter((label) => !skip(label, item)).map((label) => buttonFor(item, label));
  return { title: "Actions", hidden: true, class: "column-actions", cell };
}

/** Create a link to a dashboard page with query parameters. Empty parameters are omitted. */
export function link(path, query, ...content) {
  const parameters = new URLSearchParams(Object.entries(query).filter(([, value]) => value));
  return element("a", { href: parameters.size ? `${path}?${parameters}` : path }, ...content);
}

export function soft(text) {
  return element("span", { class: "soft" }, text);
}

/** Return the team filter, or no filter for a token that can see only one team. */
export function teamFilter() {
  return identity()?.team ? [] : [{ name: "team", label: "Team" }];
}
