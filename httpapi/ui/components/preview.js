// Schedule preview: a description and the next ticks.

import { element } from "../lib/dom.js";
import { countdown, formatTime } from "../lib/format.js";

/** Render a response of /v1/schedules:preview. */
export function previewOf(preview) {
  const { ticks, tz, description, special, excluded, jitter_s: jitter } = preview;
  return [
    element("p", { class: "preview-description" }, description),
    special.length ? element("ul", { class: "soft" }, special.map((note) => element("li", {}, note))) : null,
    ticks.length
      ? element("ol", { class: "ticks" }, ticks.map((tick) => element("li", {}, element("time", { datetime: tick, title: `${tick} (UTC)` }, formatTime(tick, tz)), element("span", { class: "soft" }, countdown(tick)))))
      : element("p", { class: "soft" }, "No future ticks."),
    element("p", { class: "soft" }, [
      `Times in ${tz}.`,
      jitter ? ` Jitter delays each run by a fixed offset of up to ${jitter} s.` : "",
      excluded.length ? ` Excluded by calendars: ${excluded.map((tick) => formatTime(tick, tz)).join("; ")}.` : "",
    ].join("")),
  ];
}
