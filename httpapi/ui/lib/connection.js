// Whether the node that serves the dashboard still answers. A frozen node accepts connections, so only silence shows it.

import { sleep } from "./clock.js";
import { withPrefix } from "./urls.js";

const PROBE_EVERY_MS = 2000;
const PROBE_TIMEOUT_MS = 4000;
let answeredAt = 0;
let isSilent = false;

export function isNodeSilent() {
  return isSilent;
}

/** Record a response of the node. A probe that only waits behind the page's other requests then raises no alarm. */
export function noteAnswer() {
  answeredAt = performance.now();
  setSilent(false);
}

/** Probe the node while the tab is visible. Dispatches "connection-changed" on the document. */
export async function watchConnection() {
  for (;;) {
    await sleep(PROBE_EVERY_MS, new AbortController().signal);
    if (document.visibilityState === "visible" && performance.now() - answeredAt >= PROBE_EVERY_MS) await probe();
  }
}

async function probe() {
  const sentAt = performance.now();
  const options = { cache: "no-store", signal: AbortSignal.timeout(PROBE_TIMEOUT_MS) };
  const response = await fetch(withPrefix("/healthz"), options).catch(() => null);
  if (response?.ok) noteAnswer();
  else if (answeredAt < sentAt) setSilent(true);
}

function setSilent(value) {
  if (value === isSilent) return;
  isSilent = value;
  document.dispatchEvent(new Event("connection-changed"));
}
