// A filter bar that starts with a team field, unless the user's token is limited to one team.

import { LIST_LIMIT_MAX, readLocal } from "../lib/api.js";
import { identity } from "../lib/identity.js";
import { filterBar } from "./filters.js";

/** Create the filter bar. The arguments and the result are those of filterBar(). */
export function teamFilterBar(page, fields, onChange) {
  if (identity()?.team) return filterBar(page, fields, onChange);
  const filters = filterBar(page, [{ name: "team", label: "Team" }, ...fields], onChange);
  const suggest = () =>
    readLocal("/v1/teams", { query: { limit: LIST_LIMIT_MAX }, signal: page.signal })
      .then(({ body }) => filters.suggest("team", body.items.map(({ team }) => team)))
      .catch(() => {}); // The field also works without suggestions.
  filters.root.addEventListener("focusin", suggest, { once: true });
  return filters;
}

/** Offer completions in the fields `team` and `label` once the bar gets the focus. The fields also work without them. */
export function suggestTeamsAndLabels(filters, signal) {
  const items = (path, query) => readLocal(path, { query, signal }).then(({ body }) => body.items, () => []);
  const suggest = async () => {
    const [teams, labels] = await Promise.all([items("/v1/teams", { limit: LIST_LIMIT_MAX }), items("/v1/labels", {})]);
    filters.suggest("team", teams.map(({ team }) => team));
    filters.suggest("label", labels.flatMap(({ name, values }) => values.map((value) => `${name}=${value}`)));
  };
  filters.root.addEventListener("focusin", suggest, { once: true });
}
