// Live run updates: one event stream per page, and the connection indicator in the header.

import { everySecond } from "./clock.js";
import { isNodeSilent } from "./connection.js";
import { follow } from "./stream.js";

const LABELS = {
  connecting: ["Connecting…", "Connecting to the node for live updates."],
  live: ["Live", "This page updates automatically."],
  lost: ["Not live", "Connection lost. Reconnecting; the data may be out of date."],
  paused: ["Paused", "Updates are paused while this tab is hidden."],
};

const RELOAD_MS = 5000;
let streamState = "off";

/** Until `signal` aborts, call `onRun(change)` for each run change, and `onGap()` if changes may have been missed.
 * Edits, pauses, dismissals and health have no events, so that is also the case every few seconds. */
export function liveRuns({ query = {}, signal, onRun, onGap }) {
  let reloadedAt = performance.now();
  everySecond(() => {
    if (performance.now() - reloadedAt < RELOAD_MS || isNodeSilent()) return;
    reloadedAt = performance.now();
    onGap();
  }, signal);
  follow("/v1/events", {
    query,
    signal,
    onState: setState,
    onEvent: (event) => {
      if (event.name === "run") {
        onRun(event.data);
      } else if (event.name === "gap" || event.name === "start") {
        onGap(); // A run may also have changed between the page's first read and the start of the stream.
      }
    },
  });
  signal.addEventListener("abort", () => setState("off"));
}

function setState(state) {
  streamState = state;
  show();
}

function show() {
  const state = isNodeSilent() && streamState !== "off" ? "lost" : streamState;
  const indicator = document.getElementById("live");
  indicator.hidden = state === "off";
  if (indicator.dataset.state === state) return;
  indicator.dataset.state = state;
  [indicator.textContent, indicator.title] = LABELS[state] ?? ["", ""];
}

document.addEventListener("connection-changed", show);
