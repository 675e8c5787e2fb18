// The Groups page: the limits of each concurrency group, and its running and waiting runs.

import { element } from "../lib/dom.js";
import { write } from "../lib/api.js";
import { identity, may } from "../lib/identity.js";
import { toast } from "../components/dialogs.js";
import { badge } from "../components/states.js";
import { confirmDelete, nameSpec, put, showForm } from "./resource_dialogs.js";
import { actionsColumn, button, showList, soft, teamFilter } from "./resource_list.js";

const pathOf = (name) => `/v1/groups/${encodeURIComponent(name)}`;
const number = (value) => value.toLocaleString("en-GB", { maximumFractionDigits: 6 });

export function showGroups(page) {
  const actions = { Pause: toggle, Resume: toggle, Edit: edit, Delete: remove };
  const skip = (label, { paused, team }) => label === (paused ? "Pause" : "Resume") || !may(actions[label] === toggle ? "operator" : "editor", { team });
  const reload = showList(page, {
    title: "Groups",
    intro: "The jobs of a concurrency group share its limits across the cluster. Further runs wait for their turn.",
    path: "/v1/groups",
    searchText: (group) => group.name,
    filters: teamFilter(),
    columns: [
      { title: "Name", class: "column-name", cell: (group) => element("strong", {}, group.name) },
      { title: "Team", cell: (group) => group.team },
      { title: "State", cell: (group) => badge(group.paused ? "paused" : "active") },
      { title: "Running", cell: ({ running, max_concurrent: limit }) => number(running) + (limit === null ? "" : ` of ${number(limit)}`) },
      { title: "Waiting", cell: (group) => number(group.waiting) },
      { title: "Rate limit", cell: ({ max_per_s: rate }) => (rate === null ? soft("none") : `${number(rate)} per second`) },
      ...(may("operator") ? [actionsColumn((group) => `${group.team}/${group.name}`, actions, skip)] : []),
    ],
    create: may("editor") && button("New group", () => edit(null), { class: "primary" }),
    none: ["No groups yet.", "Create one to limit the calls to a service or to keep jobs apart, and name it in those jobs."],
  });

  function edit(group) {
    return showForm(page, {
      title: group ? `Edit ${group.name} of team ${group.team}` : "New group",
      verb: group ? "Save" : "Create group",
      schema: "GroupRequest",
      extra: group ? [] : [{ ...nameSpec("name", "Jobs join the group by this name."), wide: true }],
      omitted: group || identity()?.team ? ["paused", "team"] : ["paused"],
      overrides: { team: { wide: true } },
      values: group ?? { team: page.query.get("team") },
      async save({ name = group.name, team = group?.team ?? identity()?.team, ...limits }) {
        await put(pathOf(name), { team, ...limits }, group?.version ?? 0, group ? null : "name").finally(reload);
        toast(`Saved group ${name}.`);
      },
    });
  }

  async function toggle({ name, team, paused }) {
    await write("POST", `${pathOf(name)}:${paused ? "resume" : "pause"}`, undefined, { query: { team } }).finally(reload);
    toast(paused ? `Resumed group ${name}.` : `Paused group ${name}. Its runs wait until you resume it.`);
  }

  function remove({ name, team, version }) {
    confirmDelete({
      title: `Delete ${name} of team ${team}?`,
      message: "Only a group that is not in use can be deleted.",
      verb: "Delete group",
      done: `Deleted group ${name}.`,
      path: pathOf(name),
      query: { team },
      version,
    }).then(reload);
  }
}
