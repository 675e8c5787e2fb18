// Client-side routes. The server returns index.html for each of these paths (httpapi/routes/ui.py).

import { showCluster } from "./pages/cluster.js";
import { showCreate, showEdit } from "./pages/edit.js";
import { showDead } from "./pages/dead.js";
import { showJob } from "./pages/job.js";
import { showJobs } from "./pages/jobs.js";
import { showOverview } from "./pages/overview.js";
import { showRun } from "./pages/run.js";
import { showRuns } from "./pages/runs.js";
import { showUpcoming } from "./pages/upcoming.js";

const ROUTES = [
  [/^\/ui\/?$/, "overview", showOverview],
  [/^\/ui\/jobs$/, "jobs", showJobs],
  [/^\/ui\/new$/, "jobs", showCreate],
  [/^\/ui\/jobs\/([^/]+)\/edit$/, "jobs", showEdit],
  [/^\/ui\/jobs\/([^/]+)$/, "jobs", showJob],
  [/^\/ui\/runs$/, "runs", showRuns],
  [/^\/ui\/runs\/([^/]+)$/, "runs", showRun],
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
