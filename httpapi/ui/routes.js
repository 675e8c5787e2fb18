// Client-side routes. The server returns index.html for each of these paths (httpapi/routes/ui.py).

import { showAudit } from "./admin/audit.js";
import { showCalendars } from "./admin/calendars.js";
import { showGroups } from "./admin/groups.js";
import { showSecrets } from "./admin/secrets.js";
import { showTeams } from "./admin/teams.js";
import { showTokens } from "./admin/tokens.js";
import { showCluster } from "./pages/cluster.js";
import { showCreate, showEdit } from "./pages/edit.js";
import { showDead } from "./pages/dead.js";
import { showJob } from "./pages/job.js";
import { showJobs } from "./pages/jobs.js";
import { showOverview } from "./pages/overview.js";
import { showRun } from "./pages/run.js";
import { showRuns } from "./pages/runs.js";
import { showTasks } from "./pages/tasks.js";
import { showUpcoming } from "./pages/upcoming.js";

/** A pattern, the name of its link in the header, its page, and the role that it needs if that is not viewer. */
const ROUTES = [
  [/^\/ui\/?$/, "overview", showOverview],
  [/^\/ui\/jobs$/, "jobs", showJobs],
  [/^\/ui\/new$/, "jobs", showCreate, "editor"],
  [/^\/ui\/jobs\/([^/]+)\/edit$/, "jobs", showEdit, "editor"],
  [/^\/ui\/jobs\/([^/]+)$/, "jobs", showJob],
  [/^\/ui\/runs$/, "runs", showRuns],
  [/^\/ui\/runs\/([^/]+)$/, "runs", showRun],
  [/^\/ui\/tasks$/, "tasks", showTasks],
  [/^\/ui\/upcoming$/, "upcoming", showUpcoming],
  [/^\/ui\/dead$/, "dead", showDead],
  [/^\/ui\/cluster$/, "cluster", showCluster],
  [/^\/ui\/audit$/, "audit", showAudit, "admin"],
  [/^\/ui\/calendars$/, "calendars", showCalendars],
  [/^\/ui\/groups$/, "groups", showGroups],
  [/^\/ui\/secrets$/, "secrets", showSecrets],
  [/^\/ui\/teams$/, "teams", showTeams],
  [/^\/ui\/tokens$/, "tokens", showTokens, "admin"],
];

/** Return {name, show, role, id} for a path, or null if no route matches. */
export function routeOf(path) {
  for (const [pattern, name, show, role = "viewer"] of ROUTES) {
    const found = pattern.exec(path);
    if (found) return { name, show, role, id: found[1] === undefined ? null : decodeURIComponent(found[1]) };
  }
  return null;
}
