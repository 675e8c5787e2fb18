// The Calendars page: the days that each calendar excludes, and the jobs that use it.

import { element } from "../lib/dom.js";
import { read } from "../lib/api.js";
import { now } from "../lib/clock.js";
import { count, timeElement } from "../lib/format.js";
import { identity, may } from "../lib/identity.js";
import { displayZone, isZone } from "../lib/timezone.js";
import { jobUrl } from "../lib/urls.js";
import { toast } from "../components/dialogs.js";
import { place } from "../components/view.js";
import { closeButton, confirmDelete, nameSpec, put, showDialog, showForm } from "./resource_dialogs.js";
import { actionsColumn, button, showList, soft } from "./resource_list.js";

const DAY_MS = 86400000;
const JOBS_SHOWN = 50;
/** Days are dates, not times, so they are parsed and formatted in UTC whatever the display zone. */
const DAY = new Intl.DateTimeFormat("en-GB", { weekday: "short", day: "numeric", month: "short", year: "numeric", timeZone: "UTC" });
const OVERRIDES = { days: { rows: 10, wide: true }, tz: { list: "zones" } };
const pathOf = (name) => `/v1/calendars/${encodeURIComponent(name)}`;

export function showCalendars(page) {
  const mayChange = may("editor", { allTeams: true });
  const reload = showList(page, {
    title: "Calendars",
    intro: "A job does not run on the days of the calendars that it excludes. All teams share the calendars.",
    path: "/v1/calendars",
    searchText: (calendar) => calendar.name,
    columns: [
      { title: "Name", class: "column-name", cell: (calendar) => element("strong", {}, calendar.name) },
      { title: "Days", class: "column-number", cell: (calendar) => dayCount(calendar).toLocaleString("en-GB") },
      { title: "Next", cell: nextDays },
      { title: "Time zone", cell: (calendar) => calendar.tz ?? soft("each job's own") },
      { title: "Updated", class: "column-time", cell: (calendar) => timeElement(calendar.updated_at) },
      actionsColumn((calendar) => calendar.name, { View: view, ...(mayChange ? { Edit: edit, Delete: remove } : {}) }),
    ],
    create: mayChange && button("New calendar", () => edit(null), { class: "primary" }),
    none: ["No calendars yet.", "Use a calendar for public holidays or a change freeze."],
  });

  function view(calendar) {
    const day = today(calendar);
    const days = calendar.days.map((span) => element("li", {}, formatSpan(span), lastOf(span) < day && soft(" past")));
    showDialog(
      page,
      `Calendar ${calendar.name}`,
      element("h3", { tabindex: "-1", autofocus: true }, identity()?.team ? "Your team's jobs that use it" : "Jobs that use it"),
      place("jobs", () => jobsUsing(calendar, page.signal), page.signal),
      element("h3", {}, count(dayCount(calendar), "day")),
      element("ul", {}, days),
      element("div", { class: "actions" }, closeButton("Close")),
    );
  }

  function edit(calendar) {
    return showForm(page, {
      title: calendar ? `Edit calendar ${calendar.name}` : "New calendar",
      verb: calendar ? "Save" : "Create calendar",
      schema: "CalendarRequest",
      extra: calendar ? [] : [nameSpec("name", "Jobs refer to the calendar by this name.")],
      overrides: OVERRIDES,
      values: calendar ?? {},
      async save({ name = calendar.name, days, tz }) {
        const body = { tz, days: days.map((span) => span.trim()).filter(Boolean) };
        await put(pathOf(name), body, calendar?.version ?? 0, calendar ? null : "name").finally(reload);
        toast(`Saved calendar ${name}.`);
      },
    });
  }

  function remove({ name, version }) {
    confirmDelete({
      title: `Delete calendar ${name}?`,
      message: "A calendar can be deleted only if no job uses it.",
      verb: "Delete calendar",
      done: `Deleted calendar ${name}.`,
      path: pathOf(name),
      version,
    }).then(reload);
  }
}

async function jobsUsing(calendar, signal) {
  const { body } = await read("/v1/jobs", { query: { calendar: calendar.name, limit: JOBS_SHOWN }, signal });
  const jobs = body.items.map((job) => element("li", {}, element("a", { href: jobUrl(job.job_id) }, job.name), " ", soft(job.team)));
  if (body.next_cursor === null) return jobs.length ? element("ul", {}, jobs) : soft("None.");
  return [element("ul", {}, jobs), soft(`There may be more. To list all of them, run horae job list --calendar ${calendar.name}.`)];
}

const firstOf = (span) => span.slice(0, 10);
const lastOf = (span) => span.slice(-10);

function today({ tz }) {
  return new Intl.DateTimeFormat("sv-SE", { timeZone: isZone(tz) ? tz : displayZone() }).format(now());
}

function dayCount({ days }) {
  return days.reduce((sum, span) => sum + (Date.parse(lastOf(span)) - Date.parse(firstOf(span))) / DAY_MS + 1, 0);
}

function formatSpan(span) {
  return span.split("/").map((day) => DAY.format(Date.parse(day))).join(" to ");
}

function nextDays(calendar) {
  const day = today(calendar);
  const span = calendar.days.find((candidate) => lastOf(candidate) >= day);
  return span ? [formatSpan(span), firstOf(span) <= day && element("strong", {}, "(today)")] : soft("no future days");
}
