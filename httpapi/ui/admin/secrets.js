// The Secrets page. A value exists only in the open dialog and in the body of the request that saves it.

import { Problem } from "../lib/api.js";
import { element } from "../lib/dom.js";
import { timeElement } from "../lib/format.js";
import { identity, may } from "../lib/identity.js";
import { toast } from "../components/dialogs.js";
import { confirmDelete, nameSpec, put, showForm } from "./resource_dialogs.js";
import { actionsColumn, button, showList, teamFilter } from "./resource_list.js";

const OVERRIDES = {
  value: { kind: "secret", wide: true, hint: "Saved exactly as entered, including line breaks. It cannot be shown again." },
  team: { wide: true },
};
const pathOf = (name) => `/v1/secrets/${encodeURIComponent(name)}`;

export function showSecrets(page) {
  const mayChange = may("editor");
  const reload = showList(page, {
    title: "Secrets",
    intro: "A team's jobs refer to its secrets by name. Values are encrypted, and are never shown again.",
    path: "/v1/secrets",
    searchText: (secret) => secret.name,
    filters: teamFilter(),
    columns: [
      { title: "Name", class: "column-name", cell: (secret) => element("strong", {}, secret.name) },
      { title: "Team", cell: (secret) => secret.team },
      { title: "Reference", cell: (secret) => element("code", {}, `\${secret:${secret.name}}`) },
      { title: "Version", class: "column-number", cell: (secret) => String(secret.version) },
      { title: "Updated", class: "column-time", cell: (secret) => timeElement(secret.updated_at) },
      ...(mayChange ? [actionsColumn((secret) => `${secret.team}/${secret.name}`, { Replace: edit, Delete: remove }, (_, secret) => !may("editor", secret))] : []),
    ],
    create: mayChange && button("New secret", () => edit(null), { class: "primary" }),
    none: ["No secrets yet.", "Store a password or key here, and write ${secret:NAME} in a job instead of the value."],
  });

  function edit(secret) {
    return showForm(page, {
      title: secret ? `Replace ${secret.name} of team ${secret.team}` : "New secret",
      verb: secret ? "Replace value" : "Create secret",
      schema: "SecretRequest",
      extra: secret ? [] : [{ ...nameSpec("name", "Jobs refer to the secret as ${secret:NAME}."), wide: true }],
      omitted: secret || identity()?.team ? ["team"] : [],
      overrides: OVERRIDES,
      values: { team: page.query.get("team") },
      async save({ name = secret.name, team = secret?.team ?? identity()?.team, value }) {
        await put(pathOf(name), { team, value }, secret?.version ?? 0, secret ? null : "name").finally(reload);
        toast(`Saved secret ${name}. Attempts that start from now on use it.`);
      },
    });
  }

  async function remove({ name, team, version }) {
    const deletion = { done: `Deleted secret ${name}.`, path: pathOf(name), version };
    const inUse = await confirmDelete({
      ...deletion,
      title: `Delete ${name} of team ${team}?`,
      message: "The value cannot be recovered. If jobs use the secret, you will be asked again.",
      verb: "Delete secret",
      query: { team },
      onConflict: (problem) => problem,
    });
    if (inUse instanceof Problem) {
      await confirmDelete({ ...deletion, title: `${name} is in use`, message: inUse.message, verb: "Delete anyway", query: { team, force: true } });
    }
    reload();
  }
}
