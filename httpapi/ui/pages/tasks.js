// The Tasks page: each application's tasks with their waiting, running and dead runs, and its workers.

import { element } from "../lib/dom.js";
import { jobUrl, runUrl } from "../lib/urls.js";
import { read } from "../lib/api.js";
import { may } from "../lib/identity.js";
import { count, duration, timeElement } from "../lib/format.js";
import { confirmAction } from "../components/dialogs.js";
import { REDRIVE_WARNING, redriveAll } from "../components/run_actions.js";
import { showForm } from "../admin/resource_dialogs.js";
import { actionsColumn, itemTable, showList, soft, teamFilter } from "../admin/resource_list.js";

const number = (value) => value.toLocaleString("en-GB");

export function showTasks(page) {
  const reload = showList(page, {
    title: "Tasks",
    intro: "An application's workers poll for the runs of its tasks. A due run waits until one of them takes it.",
    path: "/v1/applications",
    searchText: ({ name, tasks }) => [name, ...tasks.map((task) => task.name)].join(" "),
    filters: teamFilter(),
    render: (applications) => element("div", { class: "place" }, applications.map(section)),
    none: ["No applications yet.", "An application appears here once it starts a worker or schedules a task."],
  });

  function section(application) {
    const { name, team, release, tasks, workers } = application;
    const actions = { Redrive: (task) => redrive(application, task), "Find by key": (task) => find(application, task) };
    const skip = (label, task) => label === "Redrive" && !(task.dead && may("operator", { team }));
    const columns = [...taskColumns(release), actionsColumn((task) => `${team}/${name}/${task.name}`, actions, skip)];
    return element(
      "section",
      { class: "place", "aria-label": `${name} of team ${team}` },
      element("div", {}, element("h2", {}, name), soft(`Team ${team}${release ? `, release ${release}` : ""}`)),
      tasks.length > 0 && itemTable(`Tasks of ${name}`, columns, tasks),
      workers.length ? itemTable(`Workers of ${name}`, workerColumns(release), workers) : element("p", { class: "notice" }, "No worker has polled in the last 90 seconds. Due runs wait until one does."),
    );
  }

  function redrive({ name: application, team }, { name: task, dead }) {
    const act = () => redriveAll({ team, application, task }).finally(reload);
    confirmAction({ title: `Redrive ${count(dead, "dead run")} of ${task}?`, message: REDRIVE_WARNING, verb: "Redrive", act });
  }

  /** Ask for a key, and open the run of its one-off job, or the job if it has no run yet. */
  function find({ name, team }, task) {
    return showForm(page, {
      title: `Find a one-off job of ${task.name}`,
      verb: "Show status",
      extra: [{ path: "key", label: "Key", kind: "text", required: true, hint: "The key that the application scheduled it with. A finished job is found for seven days.", wide: true }],
      async save({ key }) {
        const path = `/v1/applications/${encodeURIComponent(name)}/tasks/${encodeURIComponent(task.name)}/status`;
        const { job, run } = (await read(path, { query: { key, team }, signal: page.signal })).body;
        page.go(run ? runUrl(run.run_id) : jobUrl(job.job_id));
      },
    });
  }
}

function taskColumns(release) {
  const flagged = (value, isBad) => element("span", { class: isBad && "text-bad" }, number(value));
  return [
    { title: "Task", class: "column-name", cell: (task) => [element("strong", {}, task.name), release && !task.declared && soft("not in the current release")] },
    { title: "Workers", cell: ({ workers, waiting }) => flagged(workers, workers === 0 && waiting > 0) },
    { title: "Waiting", cell: ({ waiting, oldest_waiting_s: age }) => [number(waiting), age !== null && soft(`for up to ${duration(age * 1000)}`)] },
    { title: "Running", cell: ({ running, max_concurrent: limit }) => number(running) + (limit === null ? "" : ` of ${number(limit)}`) },
    { title: "Dead", cell: ({ dead }) => flagged(dead, dead > 0) },
  ];
}

function workerColumns(current) {
  return [
    { title: "Worker", class: "column-name", cell: (worker) => worker.name },
    { title: "Release", cell: ({ release }) => release && [release, release !== current && soft("not current")] },
    { title: "Concurrency", cell: ({ concurrency }) => (concurrency === null ? null : number(concurrency)) },
    { title: "Seen", cell: (worker) => timeElement(worker.seen_at) },
  ];
}
