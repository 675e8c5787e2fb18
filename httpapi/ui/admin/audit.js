// The Audit page: who changed what, newest first.

import { element } from "../lib/dom.js";
import { loadOpenApi } from "../lib/api.js";
import { timeElement } from "../lib/format.js";
import { jobUrl, runUrl } from "../lib/urls.js";
import { badge } from "../components/states.js";
import { failure, loading } from "../components/view.js";
import { link, showList, soft, teamFilter } from "./resource_list.js";

const words = (code) => code.replaceAll("_", " ");

/** The page that shows the subject of an entry, as a path and a query, by the entry's verb. The first match applies. */
const SUBJECTS = [
  [/_job$|^release_quarantine$/, ({ about }) => [jobUrl(about), {}]],
  [/^run_now$/, ({ about }) => [about.includes("-") ? runUrl(about) : jobUrl(about), {}]], // a rejected request names the job
  [/_run$|^redrive$/, ({ about }) => [runUrl(about), {}]],
  [/_team$/, ({ about }) => ["/ui/teams", { q: about }]],
  [/_calendar$/, ({ about }) => ["/ui/calendars", { q: about }]],
  [/_group$/, ({ about, team }) => ["/ui/groups", { q: about, team }]],
  [/^register_release$|_application$|_task$/, ({ about, team }) => ["/ui/tasks", { q: about, team }]],
  [/_secret$/, ({ about, team }) => ["/ui/secrets", { q: about, team }]],
  [/_token$/, ({ about }) => ["/ui/tokens", { q: about }]],
  [/drain$|_member$|^(clear_alarm|purge|transfer_leadership)$/, () => ["/ui/cluster", {}]],
];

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
  showList(page, {
    title: "Audit log",
    intro: "Every change that was applied or rejected, newest first. Request bodies are not recorded.",
    path: "/v1/audit",
    filters: [
      { name: "verb", label: "Action", type: "select", options: [["", "All actions"], ...verbs.map((verb) => [verb, words(verb)])] },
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
      { title: "Outcome", cell: ({ outcome }) => badge(["ok", "existing"].includes(outcome) ? "succeeded" : "failed", words(outcome)) },
    ],
    none: ["No changes yet.", "Changes to jobs, runs, teams, tokens, secrets, calendars and the cluster appear here."],
  });
}

function callerCell(entry) {
  return [link("/ui/audit", { caller: entry.caller_name }, entry.caller_name), soft(entry.address)];
}

function actionCell({ verb, removed_after: removed }) {
  return removed ? [words(verb), soft(`and ${removed.toLocaleString("en-US")} more, removed`)] : words(verb);
}

function subjectCell(entry) {
  if (!entry.about) return "–";
  const name = entry.name ?? entry.about;
  const isGone = /^(delete|revoke)_/.test(entry.verb) && entry.verb !== "delete_team" && entry.outcome === "ok";
  const target = isGone ? null : SUBJECTS.find(([verbs]) => verbs.test(entry.verb))?.[1](entry);
  const history = link("/ui/audit", { about: entry.about }, "history");
  return [target ? link(...target, name) : name, element("span", { class: "soft" }, entry.team && `${entry.team} · `, history)];
}

function versionCell({ version_before: before, version_after: after }) {
  if (before === after) return String(before ?? "–");
  return before === null ? "created" : after === null ? "deleted" : `${before} → ${after}`;
}
