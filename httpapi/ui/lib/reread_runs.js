// Brings the runs that a page has already loaded up to date, however far the user has paged.

import { LIST_LIMIT_MAX, read, runPath } from "./api.js";

/** A dead run can still be redriven or dismissed. */
const SETTLED = new Set(["succeeded", "cancelled", "skipped"]);
const CONCURRENCY = 3;

/** Return the present state of those `runs` that can change, by ID. `path` and `query` are those of their list. */
export async function rereadRuns(runs, path, query, signal) {
  const open = runs.filter((run) => !SETTLED.has(run.state));
  const listed = open.length > CONCURRENCY ? await readSpan(open, runs.length, path, query, signal) : new Map();
  const current = new Map(open.map(({ run_id: id }) => [id, listed.get(id)]));
  const unlisted = [...current.keys()].filter((id) => !listed.has(id)); // Most have left the list's filter.
  const readUnlisted = async () => {
    while (unlisted.length > 0) {
      const id = unlisted.pop();
      current.set(id, await readRun(id, signal));
    }
  };
  await Promise.all(Array.from({ length: CONCURRENCY }, readUnlisted));
  return current;
}

/** List the period in which `runs` are due, but not much more than the `shown` runs that it had. */
async function readSpan(runs, shown, path, query, signal) {
  const dueTimes = runs.map((run) => run.due_at).sort();
  const span = { from: dueTimes[0], to: new Date(Date.parse(dueTimes.at(-1)) + 1).toISOString() };
  const found = new Map();
  let cursor;
  for (let pages = Math.ceil(shown / LIST_LIMIT_MAX); pages > 0 && cursor !== null; pages -= 1) {
    const { body } = await read(path, { query: { ...query, ...span, limit: LIST_LIMIT_MAX, cursor }, signal });
    for (const run of body.items) found.set(run.run_id, run);
    cursor = body.next_cursor;
  }
  return found;
}

/** Return a run, or null if it no longer exists. */
async function readRun(id, signal) {
  try {
    return (await read(runPath(id), { signal })).body;
  } catch (problem) {
    if (problem.status === 404) return null;
    throw problem;
  }
}
