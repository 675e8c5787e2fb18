// The Audit page: who changed what, newest first.

import { element } from "../lib/dom.js";
import { loadOpenApi } from "../lib/api.js";
import { timeElement } from "../lib/format.js";
import { jobUrl, runUrl } from "../lib/urls.js";
import { badge } from "../components/states.js";
import { failure, loading } from "../components/view.js";
import { link, showList, soft, teamFilter } from "./resource_list.js";

const words = (code) => code.replaceAll("_", " ");

/** The page that shows the subject of an entry, as a path and a query, by the entry's action. The first match applies. */
const SUBJECTS = [
  [/_job$|^release_quarantine$/, ({ about }) => [jobUrl(about), {}]],
  [/^run_now$/, ({ about }) => [about.includes("-") ? runUrl(about) : jobUrl(about), {}]], // a rejected request names the job
  [/_run$|^redrive$/, ({ about }) => [runUrl(about), {}]],
  [/_team$/, ({ about }) => ["/ui/teams", { q: about }]],
  [/_calendar$/, ({ about }) => ["/ui/calendars", { q: about }]],
  [/_group$/, ({ about, team }) => ["/ui/groups", { q: about, team }]],
  [/^register_release$|_application$|_task$/, ({ about, team }) => ["/ui/tasks", { q: about, team }]],
  [/_secret$/, ({ about, team }) => ["/ui/secrets", { q: about, team }]],
  [/_token$|^sign_in$/, ({ about }) => ["/ui/tokens", { q: about }]],
  [/drain$|_member$|^(clear_alarm|purge|transfer_leadership)$/, () => ["/ui/cluster", {}]],
];

/** The badge of each outcome that is not a refusal. Only a change that was made is green. */
const OUTCOMES = {
  ok: ["succeeded", "ok"],
  existing: ["skipped", "repeated"],
  started: ["active", "started"],
  outcome_unknown: ["lost", "outcome unknown"],
};

/** The labels of the filters that are not the name of one action. */
const FILTER_LABELS = { put_job: "any save of a job", delete_team: "reset team (delete_team)" };

export async function showAudit(page) {
  page.title("Audit log");
  page.show(page.heading, loading("the audit log"));
  try {
    const { parameters } = (await loadOpenApi(page.signal)).paths["/v1/audit"].get;
    if (page.signal.aborted) return;
    const hadFocus = document.activeElement === page.heading;
    showEntries(page, parameters.find(({ name }) => name === "verb").schema.enum);
    if (hadFocus) page.heading.focus({ preventScroll: true });
  } catch (problem) {
    if (!page.signal.aborted) page.show(page.heading, failure(problem, () => showAudit(page)));
  }
}

function showEntries(page, verbs) {
  const actions = verbs.map((verb) => [verb, FILTER_LABELS[verb] ?? words(verb)]);
  actions.sort(([, first], [, second]) => first.localeCompare(second));
  showList(page, {
    title: "Audit log",
    intro: "The changes that were applied, or refused for a conflict, newest first. Invalid and forbidden requests are not listed.",
    path: "/v1/audit",
    filters: [
      { name: "verb", label: "Action", type: "select", options: [["", "All actions"], ...actions] },
      { name: "about", label: "Subject", placeholder: "Subject name" },
      { name: "caller", label: "Caller", placeholder: "Caller name" },
      ...teamFilter(),
      { name: "from", label: "From", type: "time" },
      { name: "to", label: "To", type: "time" },
    ],
    columns: [
      { title: "Time", class: "column-time", cell: (entry) => timeElement(entry.at) },
      { title: "Caller", class: "column-list column-caller", cell: callerCell },
      { title: "Action", class: "column-time", cell: actionCell },
      { title: "Subject", class: "column-list", cell: subjectCell },
      { title: "Version", class: "column-time", cell: versionCell },
      { title: "Outcome", cell: ({ outcome }) => badge(...(OUTCOMES[outcome] ?? ["failed", words(outcome)])) },
    ],
    none: ["No changes yet.", "Changes to jobs, runs, teams, tokens, secrets, calendars and the cluster appear here."],
  });
}

function callerCell(entry) {
  return [link("/ui/audit", { caller: entry.actor }, entry.actor), soft(entry.address)];
}

function actionCell({ action, removed_after: removed }) {
  return removed ? [words(action), soft(`and ${removed.toLocaleString("en-US")} more, removed`)] : words(action);
}

function subjectCell(entry) {
  if (!entry.about) return "–";
  const name = entry.name ?? entry.about;
  const target = hasPage(entry) ? SUBJECTS.find(([actions]) => actions.test(entry.action))?.[1](entry) : null;
  const history = link("/ui/audit", { about: entry.about }, "history");
  return [target ? link(...target, name) : name, element("span", { class: "soft" }, entry.team && `${entry.team} · `, history)];
}

/** Return false if the subject was deleted, or was never created. */
function hasPage({ action, name, outcome }) {
  if (/^(delete|revoke)_/.test(action) && outcome === "ok") return false;
  if (action.startsWith("create_")) return ["ok", "existing"].includes(outcome);
  return !action.endsWith("_job") || name !== null; // An entry has the name of every job that was found.
}

function versionCell({ action, version_before: before, version_after: after }) {
  if (before === after) return String(before ?? "–");
  if (after === null) return action === "reset_team" ? `${before} → defaults` : "deleted";
  return before === null ? "created" : `${before} → ${after}`;
}
