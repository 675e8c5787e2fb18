// Live run updates: one event stream per page, and the connection indicator in the header.

import { follow } from "./stream.js";

const LABELS = {
  connecting: ["Connecting…", "Connecting to the node for live updates."],
  live: ["Live", "This page updates automatically."],
  lost: ["Not live", "Connection lost. Reconnecting; the data may be out of date."],
  paused: ["Paused", "Updates are paused while this tab is hidden."],
};

/** Until `signal` aborts, call `onRun(change)` for each run change, and `onGap()` if changes may have been missed. */
export function liveRuns({ query = {}, signal, onRun, onGap }) {
  let wasHidden = false;
  const state = (name) => {
    show(name);
    // There are no events for job changes, so reload after the tab was hidden.
    if (name === "live" && wasHidden) onGap();
    wasHidden = name === "paused" || (wasHidden && name !== "live");
  };
  follow("/v1/events", {
    query,
    signal,
    onState: state,
    onEvent: (event) => {
      if (event.name === "run") {
        onRun(event.data);
      } else if (event.name === "gap" || event.name === "start") {
        onGap(); // A run may also have changed between the page's first read and the start of the stream.
      }
    },
  });
  signal.addEventListener("abort", () => show("off"));
}

function show(state) {
  const indicator = document.getElementById("live");
  indicator.hidden = state === "off";
  if (indicator.dataset.state === state) return;
  indicator.dataset.state = state;
  [indicator.textContent, indicator.title] = LABELS[state] ?? ["", ""];
  document.body.classList.toggle("not-live", state === "lost");
}
