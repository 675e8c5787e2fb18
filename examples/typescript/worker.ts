// A worker that runs one task at a time, over plain HTTP. Run `npm ci && npm run generate && npm run worker`.
// It serves jobs with the target {"type": "task", "application": "shop", "task": "remind"}.

import { randomUUID } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import type { components } from "./horae.js";

type Poll = Partial<components["schemas"]["PollRequest"]>;
type Polled = components["schemas"]["PollResponse"];

// A task must stop when its signal is aborted, because another worker may then get the run.
const tasks: Record<string, (args: any, signal: AbortSignal) => Promise<unknown>> = {
  async remind({ customer }, signal) {
    if (!customer) throw new Error("customer is required");
    await sleep(100, null, { signal }); // Send the reminder here.
    return { reminded: customer };
  },
};

const { HORAE_SERVER: server = "http://127.0.0.1:8101", HORAE_TOKEN: token } = process.env;
const worker = randomUUID();

// Repeating a poll is safe: the same `sequence` returns the same runs. Leases count from `at`.
async function poll(body: Poll): Promise<Polled & { at: number }> {
  for (; ; await sleep(1000)) {
    const sent = performance.now();
    const response = await fetch(`${server}/v1/applications/shop:poll`, {
      method: "POST",
      headers: { "Content-Type": "application/json", ...(token && { Authorization: `Bearer ${token}` }) },
      body: JSON.stringify({ worker, tasks: Object.keys(tasks), ...body }),
      signal: AbortSignal.timeout((Number(body.wait_s ?? 0) + 5) * 1000),
    }).catch(() => null);
    const answer = await response?.json().catch(() => null);
    if (answer && response?.ok) return { ...answer, at: sent + answer.waited_s * 1000 };
    if (answer?.status < 500 && answer.status !== 429) throw new Error(JSON.stringify(answer));
    console.error(`${server} is unavailable, retrying`);
  }
}

async function work(run: Polled["runs"][number], leasedAt: number) {
  const attempt = { run_id: run.run_id, fence_token: run.fence_token };
  const stop = new AbortController(); // Its reason is the outcome to report.
  const timeout = setTimeout(() => stop.abort("timed_out"), run.timeout_s * 1000);
  const watchdog = setInterval(() => performance.now() > leasedAt + (run.lease_s - 1) * 1000 && stop.abort("lost"), 250);
  const heartbeats = setInterval(async () => {
    const { fenced, at } = await poll({ heartbeats: [attempt] });
    if (fenced.length) stop.abort("failed"); // The run was cancelled, or is no longer ours.
    else leasedAt = Math.max(leasedAt, at);
  }, Math.min(run.lease_s / 3, 5) * 1000);
  const report = await tasks[run.task]!(run.args, stop.signal).then(
    (result) => ({ outcome: "succeeded" as const, result }),
    (error) => ({ outcome: stop.signal.reason ?? "failed", detail: String(error).slice(0, 200) }),
  );
  [timeout, watchdog, heartbeats].forEach(clearTimeout);
  await poll({ results: [{ ...attempt, ...report }] });
}

let sequence = 0;
let stopping = false;
process.once("SIGTERM", () => {
  stopping = true;
  void poll({ sequence: ++sequence }); // A higher sequence ends the open poll.
});
while (!stopping) {
  const { runs, at } = await poll({ sequence: ++sequence, capacity: 1, wait_s: 20 });
  for (const run of runs) await work(run, at);
}
await poll({ leaving: true });
