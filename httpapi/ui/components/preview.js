// Schedule preview: a description and the next ticks.

import { element } from "../lib/dom.js";
import { countdown, duration, formatTime, localizeTimes, timeElement } from "../lib/format.js";
import { displayZone } from "../lib/timezone.js";

/** Render a response of /v1/schedules:preview. */
export function previewOf(preview) {
  const { ticks, tz, description, special, excluded, jitter_s: jitter } = preview;
  return [
    element("p", { class: "preview-description" }, localizeTimes(description)),
    special.length ? element("ul", { class: "soft" }, special.map((note) => element("li", {}, note))) : null,
    ticks.length
      ? element("ol", { class: "ticks" }, ticks.map((tick) => element("li", {}, timeElement(tick), element("span", { class: "soft" }, countdown(tick)))))
      : element("p", { class: "soft" }, "No future ticks."),
    element("p", { class: "soft" }, [
      tz === displayZone() ? `Times in ${tz}.` : `The schedule is defined in ${tz}. Times are shown in ${displayZone()}.`,
      jitter ? ` Jitter delays each run by a fixed offset of ${duration(jitter * 1000)}.` : "",
      excluded.length ? ` Excluded by calendars: ${excluded.map((tick) => formatTime(tick)).join("; ")}.` : "",
    ].join("")),
  ];
}
