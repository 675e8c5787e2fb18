// Client-side routes. The server returns index.html for each of these paths (httpapi/routes/ui.py).

import { showCluster } from "./page_cluster.js";
import { showCreate, showEdit } from "./page_edit.js";
import { showDead } from "./page_dead.js";
import { showJob } from "./page_job.js";
import { showJobs } from "./page_jobs.js";
import { showRun } from "./page_run.js";
import { showUpcoming } from "./page_upcoming.js";

const ROUTES = [
  [/^\/ui\/?$/, "jobs", showJobs],
  [/^\/ui\/new$/, "jobs", showCreate],
  [/^\/ui\/jobs\/([^/]+)\/edit$/, "jobs", showEdit],
  [/^\/ui\/jobs\/([^/]+)$/, "jobs", showJob],
  [/^\/ui\/runs\/([^/]+)$/, "jobs", showRun],
  [/^\/ui\/upcoming$/, "upcoming", showUpcoming],
  [/^\/ui\/dead$/, "dead", showDead],
  [/^\/ui\/cluster$/, "cluster", showCluster],
];

/** Return {name, show, id} for a path, or null if no route matches. */
export function routeOf(path) {
  for (const [pattern, name, show] of ROUTES) {
    const found = pattern.exec(path);
    if (found) return { name, show, id: found[1] === undefined ? null : decodeURIComponent(found[1]) };
  }
  return null;
}
