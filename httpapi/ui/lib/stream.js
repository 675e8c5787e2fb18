// Event stream that reconnects automatically and resumes after the last event received.

import { sleep } from "./clock.js";
import { Problem, request } from "./api.js";
import { eventsOf } from "./sse.js";

const IDLE_TIMEOUT_MS = 45000; // The node sends a heartbeat every 15 s.
const MIN_BACKOFF_MS = 500;
const MAX_BACKOFF_MS = 15000;

/** Stream `path` until `signal` aborts or `onEvent` returns "end". `onState` receives "connecting", "live", "lost" or
 * "paused". A hidden tab disconnects, because a browser allows only six connections per host across all tabs. */
export async function follow(path, { query = {}, signal, onEvent, onState }) {
  let lastId = null;
  let wait = MIN_BACKOFF_MS;
  while (!signal.aborted) {
    if (document.visibilityState === "hidden") {
      onState("paused");
      await untilVisible(signal);
      continue;
    }
    onState(wait === MIN_BACKOFF_MS ? "connecting" : "lost", null);
    try {
      await connect();
      if (signal.aborted) return;
    } catch (error) {
      if (signal.aborted) return;
      if (error === ENDED) return;
      onState(document.visibilityState === "hidden" ? "paused" : "lost", error);
      if (error.status >= 400 && error.status < 500 && error.status !== 429) {
        if (error.status !== 400 || lastId === null) return;
        lastId = null; // The node rejected the event ID, so start over.
      }
    }
    if (document.visibilityState === "hidden") continue;
    await sleep(wait * (0.75 + Math.random() / 2), signal).catch(() => {});
    wait = Math.min(wait * 2, MAX_BACKOFF_MS);
  }

  async function connect() {
    const ended = new AbortController();
    const stop = () => ended.abort();
    const hide = () => document.visibilityState === "hidden" && stop();
    signal.addEventListener("abort", stop);
    document.addEventListener("visibilitychange", hide);
    let idleTimer = setTimeout(stop, IDLE_TIMEOUT_MS);
    const resetIdleTimer = () => {
      clearTimeout(idleTimer);
      idleTimer = setTimeout(stop, IDLE_TIMEOUT_MS);
    };
    try {
      const headers = lastId === null ? {} : { "Last-Event-ID": lastId };
      const response = await request("GET", path, { query, headers, signal: ended.signal, isStream: true });
      onState("live", null);
      for await (const event of eventsOf(response, resetIdleTimer)) {
        if (event.name === "error") throw new Problem(event.data);
        wait = MIN_BACKOFF_MS;
        if (event.id !== null) lastId = event.id;
        if (onEvent(event) === "end") throw ENDED;
      }
    } finally {
      clearTimeout(idleTimer);
      signal.removeEventListener("abort", stop);
      document.removeEventListener("visibilitychange", hide);
      ended.abort();
    }
  }
}

const ENDED = new Error("the stream ended");

function untilVisible(signal) {
  return new Promise((resolve) => {
    const check = () => {
      if (document.visibilityState === "visible" || signal.aborted) {
        document.removeEventListener("visibilitychange", check);
        signal.removeEventListener("abort", check);
        resolve();
      }
    };
    document.addEventListener("visibilitychange", check);
    signal.addEventListener("abort", check);
  });
}
