// Daily HTTP callbacks on Graphile Worker. Usage: node graphile_app.js create|work OPTIONS_AS_JSON
// The PG* environment variables name the database.

const { createHmac } = require("node:crypto");
const { readFileSync } = require("node:fs");
const { setTimeout: sleep } = require("node:timers/promises");
const { createSecureContext } = require("node:tls");
const { Logger, makeWorkerUtils, run } = require("graphile-worker");
const { Pool } = require("undici");

const DAY_MS = 86_400_000;
const logger = new Logger(() => (level, message) => level === "error" && console.error(message));

/** Create the jobs in batches over `atOnce` connections, and print the seconds that it took. */
async function create({ url, dueMs, realistic, jobs, batch, atOnce }) {
  const queue = await makeWorkerUtils({ logger, maxPoolSize: atOnce });
  const { pathname } = new URL(url);
  let created = 0;

  async function keepCreating() {
    while (created < jobs) {
      const specs = [];
      for (; created < jobs && specs.length < batch; created++) {
        const args = realistic ? { customer: created, text: "x".repeat(1000) } : null;
        const payload = { name: `job-${created}`, path: pathname + created, args };
        specs.push({ identifier: "callback", payload, runAt: new Date(dueMs) });
      }
      const [{ identifier, payload, runAt }] = specs;
      await (batch === 1 ? queue.addJob(identifier, payload, { runAt }) : queue.addJobs(specs));
    }
  }

  await queue.migrate();
  const startedMs = performance.now();
  await Promise.all(Array.from({ length: atOnce }, keepCreating));
  console.log((performance.now() - startedMs) / 1000);
  await queue.release();
}

/** Send a job's callback, with the headers that the receiver logs. A job with `args` is authorized and signed. */
async function send(target, { id, run_at, payload }) {
  const body = JSON.stringify(payload.args);
  const headers = {
    "Content-Type": "application/json",
    "Horae-Job-Id": payload.name,
    "Horae-Run-Id": id,
    "Horae-Due-At": run_at.toISOString(),
  };
  if (payload.args) {
    headers["Authorization"] = "Bearer benchmark";
    headers["Webhook-Signature"] = createHmac("sha256", "benchmark").update(body).digest("base64");
  }
  const response = await target.request({ method: "POST", path: payload.path, headers, body });
  await response.body.dump();
  if (response.statusCode !== 200) throw new Error(`the receiver responded with ${response.statusCode}`);
}

/** Run jobs until the process is stopped. Fetches, completions and the inserts of the next runs are all batched. */
async function work({ url, trusted, concurrency, prefetch }) {
  const queue = await makeWorkerUtils({ logger });
  const secureContext = createSecureContext({ ca: readFileSync(trusted) });
  const target = new Pool(new URL(url).origin, { connections: concurrency, connect: { secureContext } });
  const nextRuns = [];
  let stored;

  // Graphile Worker's crontab is static configuration, so a job that a user created must store its own next run.
  function storeNextRun({ payload, run_at }) {
    if (nextRuns.length === 0) stored = sleep(0).then(() => queue.addJobs(nextRuns.splice(0)));
    nextRuns.push({ identifier: "callback", payload, runAt: new Date(run_at.getTime() + DAY_MS) });
    return stored;
  }

  // One earlier call loads the HTTP parser and leaves a TLS session to resume.
  await (await target.request({ method: "GET", path: "/" })).body.dump();
  const worker = {
    concurrentJobs: concurrency,
    localQueue: { size: prefetch },
    pollInterval: 50,
    completeJobBatchDelay: 10,
    failJobBatchDelay: 10,
  };
  const callback = (_, { job }) => Promise.all([send(target, job), storeNextRun(job)]);
  await run({ logger, taskList: { callback }, parsedCronItems: [], noHandleSignals: true, preset: { worker } });
}

({ create, work })[process.argv[2]](JSON.parse(process.argv[3]));
