// The time zone in which the dashboard shows and reads every time. The choice is remembered in this browser.

const KEY = "horae-time-zone";
const DAY_MS = 86400000;
const formats = new Map();
const BROWSER_ZONE = new Intl.DateTimeFormat().resolvedOptions().timeZone;
let chosen = localStorage.getItem(KEY);

export function browserZone() {
  return isZone(BROWSER_ZONE) ? BROWSER_ZONE : "UTC";
}

/** Return the IANA name of the zone to show times in. */
export function displayZone() {
  return isZone(chosen) ? chosen : browserZone();
}

/** Choose a zone, or null to follow the browser. Dispatches "zone-changed" on the document, which redraws the page. */
export function setDisplayZone(zone) {
  chosen = zone;
  if (zone === null) localStorage.removeItem(KEY);
  else localStorage.setItem(KEY, zone);
  document.dispatchEvent(new Event("zone-changed"));
}

export function zoneNames() {
  return [...new Set(["UTC", ...Intl.supportedValuesOf("timeZone")])];
}

export function isZone(name) {
  try {
    return Boolean(name) && Boolean(formatOf(name));
  } catch {
    return false;
  }
}

function formatOf(zone) {
  if (!formats.has(zone)) formats.set(zone, new Intl.DateTimeFormat("en-GB", { timeZone: zone, timeZoneName: "longOffset" }));
  return formats.get(zone);
}

/** Return the display zone's offset at a time (RFC 3339 or milliseconds), such as "+05:45". */
export function offsetText(time) {
  return /[+-]\d\d:\d\d/.exec(formatOf(displayZone()).format(new Date(time)))?.[0] ?? "+00:00";
}

function offsetMs(time) {
  return -Date.parse(`1970-01-01T00:00${offsetText(time)}`);
}

/** Format a time in the display zone as "2026-12-26T07:35:00". */
export function toLocalTime(time) {
  return new Date(new Date(time).getTime() + offsetMs(time)).toISOString().slice(0, 19);
}

/** Return whether a clock change gives another instant the same local time in the display zone. */
export function isRepeatedTime(time) {
  const instant = new Date(time).getTime();
  const wall = instant + offsetMs(instant);
  const twins = [instant - DAY_MS, instant + DAY_MS].map((near) => wall - offsetMs(near));
  return twins.some((twin) => twin !== instant && twin + offsetMs(twin) === wall);
}
