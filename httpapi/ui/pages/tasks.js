// The Tasks page: each application's tasks with their health, rates and runs, and its workers.

import { element } from "../lib/dom.js";
import { jobUrl, runUrl } from "../lib/urls.js";
import { read, write } from "../lib/api.js";
import { may } from "../lib/identity.js";
import { count, duration, timeElement } from "../lib/format.js";
import { confirmAction, toast } from "../components/dialogs.js";
import { healthBadge } from "../components/states.js";
import { confirmBulk } from "../components/dead_actions.js";
import { showForm } from "../admin/resource_dialogs.js";
import { actionsColumn, itemTable, link, showList, soft, teamFilter } from "../admin/resource_list.js";

const number = (value) => value.toLocaleString("en-GB");

export function showTasks(page) {
  const reload = showList(page, {
    title: "Tasks",
    intro: "An application's task workers poll for the runs of its tasks. A due run waits until one of them takes it.",
    path: "/v1/applications",
    searchText: ({ name, tasks }) => [name, ...tasks.map((task) => task.name)].join(" "),
    filters: teamFilter(),
    render: (applications) => element("div", { class: "place" }, applications.map(section)),
    none: ["No applications yet.", "An application appears here once it starts a task worker or schedules a task."],
  });

  function section(application) {
    const { name, team, release, tasks, workers } = application;
    const acts = { Pause: toggle, Resume: toggle, Purge: purge, Redrive: redrive, "Find by key": find };
    const actions = Object.fromEntries(Object.entries(acts).map(([label, act]) => [label, (task) => act(application, task)]));
    const skip = (label, task) => !isOffered(task, team)[label];
    const columns = [...taskColumns(application), actionsColumn((task) => `${team}/${name}/${task.name}`, actions, skip)];
    return element(
      "section",
      { class: "place", "aria-label": `${name} of team ${team}` },
      element("div", {}, element("h2", {}, name), soft(`Team ${team}${release ? `, release ${release}` : ""}`)),
      tasks.length > 0 && itemTable(`Tasks of ${name}`, columns, tasks),
      workers.length ? itemTable(`Task workers of ${name}`, workerColumns(release), workers) : element("p", { class: "notice" }, "No task worker has polled in the last 90 seconds. Due runs wait until one does."),
    );
  }

  async function toggle(application, task) {
    const isPaused = task.paused_at !== null;
    await write("POST", taskPath(application, task, isPaused ? ":resume" : ":pause"), { team: application.team }).finally(reload);
    toast(isPaused ? `Resumed ${task.name}.` : `Paused ${task.name}. Its runs wait until you resume it.`);
  }

  async function purge(application, task) {
    const path = taskPath(application, task, ":purge");
    const { total, asOf } = await purgeAll(path, { team: application.team, dry_run: true });
    if (total === 0) return toast(`No call of ${task.name} is waiting. A purge leaves jobs that were not scheduled as calls.`, "calm");
    let tries = 0;
    const act = async () => {
      tries += 1;
      const deleted = await purgeAll(path, { team: application.team, as_of: asOf }).finally(reload);
      toast(`${count(deleted.total, "call")} deleted${tries > 1 ? ", besides those of the earlier try" : ""}.`);
    };
    const message = "They wait for a task worker or a retry, and will never run. Running, dead and future calls stay, and so do calls that arrive from now on.";
    confirmAction({ title: `Delete ${count(total, "waiting call")} of ${task.name}?`, message, verb: "Purge", danger: true, act });
  }

  /** Count the runs again, because the table's number comes without an `as_of`. */
  async function redrive({ name: application, team }, { name: task }) {
    const scope = { team, application, task };
    try {
      const { body: listing } = await read("/v1/dead-run-groups", { query: { ...scope, by: "cause" }, signal: page.signal });
      confirmBulk("Redrive", { scope, name: task, listing, changed: reload });
    } catch (problem) {
      if (!page.signal.aborted) toast(problem.message, "bad");
    }
  }

  /** Ask for a key, and open the run of its one-off job, or the job if it has no run yet. */
  function find(application, task) {
    return showForm(page, {
      title: `Find a one-off job of ${task.name}`,
      verb: "Show status",
      extra: [{ path: "key", label: "Key", kind: "text", required: true, hint: "The key that the application scheduled it with. A finished job is found for seven days.", wide: true }],
      async save({ key }) {
        const { job, run } = (await read(taskPath(application, task, "/status"), { query: { key, team: application.team }, signal: page.signal })).body;
        page.go(run ? runUrl(run.run_id) : jobUrl(job.job_id));
      },
    });
  }
}

/** Send all requests of a purge. Return the number of calls, and the time that bounds them. */
async function purgeAll(path, body) {
  const progress = { total: 0, asOf: body.as_of, cursor: null };
  do {
    const response = await write("POST", path, { ...body, as_of: progress.asOf, cursor: progress.cursor });
    Object.assign(progress, { total: progress.total + response.deleted, asOf: response.as_of, cursor: response.next_cursor });
  } while (progress.cursor !== null);
  return progress;
}

function taskPath(application, task, rest) {
  return `/v1/applications/${encodeURIComponent(application.name)}/tasks/${encodeURIComponent(task.name)}${rest}`;
}

function isOffered(task, team) {
  const mayOperate = may("operator", { team });
  return {
    Pause: mayOperate && task.paused_at === null,
    Resume: mayOperate && task.paused_at !== null,
    Purge: may("editor", { team }) && task.jobs > 0,
    Redrive: mayOperate && task.dead > 0,
    "Find by key": true,
  };
}

function taskColumns({ name: application, team, release }) {
  const runsLink = (task) => link("/ui/runs", { team, application, task: task.name }, element("strong", {}, task.name));
  const causes = (task) => task.dead_causes.map(({ cause, runs }) => link("/ui/dead", { team, cause }, `${number(runs)} ${cause}`));
  const flagged = (value, isBad) => element("span", { class: isBad && "text-bad" }, number(value));
  return [
    { title: "Task", class: "column-list column-time", cell: (task) => [runsLink(task), release && !task.declared && soft("in no live release")] },
    { title: "Health", class: "column-list", cell: (task) => [healthBadge(task), healthNote(task)] },
    { title: "Per minute", cell: ({ succeeded_per_min: good, failed_per_min: bad }) => [number(good), bad > 0 && soft(`${number(bad)} failed`)] },
    { title: "Task workers", cell: ({ workers, waiting }) => flagged(workers, workers === 0 && waiting > 0) },
    { title: "Waiting", cell: ({ waiting, oldest_waiting_s: age }) => [number(waiting), age !== null && soft(`for up to ${duration(age * 1000)}`)] },
    { title: "Running", cell: ({ running, max_concurrent: limit }) => number(running) + (limit === null ? "" : ` of ${number(limit)}`) },
    { title: "Dead", class: "column-list column-time", cell: (task) => (task.dead ? causes(task) : "0") },
  ];
}

function healthNote({ health, pause_reason: reason, last_failure: failure, unserved_queues: queues, rejected }) {
  if (rejected) return soft(`No task worker accepts the arguments of ${count(rejected, "call")}.`);
  if (queues.length) return soft(`No task worker takes queue ${queues.join(", ")}.`);
  if (health === "failing") return element("a", { class: "soft", href: runUrl(failure.run_id) }, failure.error);
  return reason && soft(reason);
}

function workerColumns(current) {
  return [
    { title: "Task worker", class: "column-name", cell: (worker) => worker.name },
    { title: "Release", cell: ({ release }) => release && [release, release !== current && soft("not current")] },
    { title: "Concurrency", cell: ({ concurrency }) => (concurrency === null ? null : number(concurrency)) },
    { title: "Queues", cell: ({ queues }) => queues.join(", ") || "all" },
    { title: "Seen", cell: (worker) => timeElement(worker.seen_at) },
  ];
}
