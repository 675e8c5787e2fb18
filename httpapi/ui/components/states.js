// State badges. Each has a label, a shape and a colour, so that the meaning never depends on colour alone.

import { element, svg } from "../lib/dom.js";

const CHECK = "M3.5 8.5l3 3 6-7";
const CROSS = "M4 4l8 8M12 4l-8 8";
const SHAPES = {
  succeeded: ["good", CHECK],
  dead: ["bad", CROSS],
  failed: ["bad", CROSS],
  timed_out: ["bad", "M8 4v4.5l3 2"],
  lost: ["warn", "M8 3.5v5.5M8 12v.5"],
  unreachable: ["warn", "M3 8h9M9 5l3 3-3 3"],
  cancelled: ["calm", "M4 12l8-8"],
  skipped: ["calm", "M3 5l4 3-4 3M9 5l4 3-4 3"],
  running: ["busy", "M5 3.5l7 4.5-7 4.5z"],
  claimed: ["busy", "M4 8h8"],
  queued: ["wait", "M4 5h8M4 8h8M4 11h5"],
  scheduled: ["wait", "M8 4v4.5h3.5"],
  retrying: ["warn", "M12.5 8a4.5 4.5 0 1 1-1.4-3.2M12.5 2.5v3h-3"],
  active: ["calm", "M5 3.5l7 4.5-7 4.5z"],
  healthy: ["good", CHECK],
  failing: ["bad", CROSS],
  late: ["warn", "M8 4v4.5l3 2"],
  new: ["calm", "M8 4.5a3.5 3.5 0 1 0 0 7a3.5 3.5 0 1 0 0-7"],
  paused: ["warn", "M6 4v8M10 4v8"],
  quarantined: ["bad", CROSS],
  live: ["good", CHECK],
  gone: ["bad", CROSS],
};
export const FINAL = new Set(["succeeded", "dead", "cancelled", "skipped"]);
export const RUN_STATES = ["scheduled", "queued", "claimed", "running", "retrying", "succeeded", "dead", "cancelled", "skipped"];

export function toneOf(state) {
  return SHAPES[state]?.[0] ?? "calm";
}

export function badge(state, label = state.replaceAll("_", " ")) {
  const path = SHAPES[state]?.[1] ?? "M4 8h8";
  const shape = svg("svg", { viewBox: "0 0 16 16", class: "badge-shape", "aria-hidden": "true" }, svg("path", { d: path }));
  return element("span", { class: `badge tone-${toneOf(state)}`, "data-state": state }, shape, label);
}

/** Render a job's health. Only a job whose last result was a success is green. */
export function healthBadge({ health, stats }) {
  if (health !== "new") return badge(health);
  return badge(health, stats?.last_failure ? "never succeeded" : "no result yet");
}
