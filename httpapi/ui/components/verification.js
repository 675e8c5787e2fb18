// The "Verify ticks" control, which adds up the pages of GET /v1/verification.

import { element } from "../lib/dom.js";
import { request } from "../lib/api.js";
import { now } from "../lib/clock.js";
import { count, formatTime } from "../lib/format.js";
import { jobUrl, pageUrl } from "../lib/urls.js";
import { failure } from "./view.js";

const DAYS = [1, 7, 30];
const DAY_MS = 86400000;
const RANGES_SHOWN_MAX = 10;
const BY_REASON = ["skipped", "pending", "unverifiable"];
const LISTED = ["unaccounted", "unverifiable"];

/** Create the control. `filter()` returns the query that selects the jobs. Returns {root, reset}. */
export function verificationPanel(page, filter) {
  const days = element("select", { id: "verify-days" }, DAYS.map((value) => element("option", { value }, value === 1 ? "Last 24 hours" : `Last ${value} days`)));
  const result = element("div", { class: "place", "aria-live": "polite", hidden: true });
  let latest = 0;

  async function verify() {
    const id = ++latest;
    const query = { ...filter(), from: new Date(now() - days.value * DAY_MS).toISOString() };
    const total = { due: 0, results: {}, unaccounted: 0, skipped: {}, pending: {}, unverifiable: {}, unaccounted_ranges: [], unverifiable_ranges: [] };
    const bar = element("progress", { "aria-label": "Progress of the check" });
    result.hidden = false;
    result.replaceChildren(bar);
    try {
      do {
        const body = await (await request("GET", "/v1/verification", { query, signal: page.signal })).json();
        if (id !== latest) return;
        add(total, body);
        [bar.value, query.cursor] = [body.progress, body.next_cursor];
      } while (query.cursor);
      result.replaceChildren(element("p", { class: hasFailures(total) ? "notice failure" : null }, summaryOf(total)), ...LISTED.flatMap((name) => rangesOf(total, name)));
    } catch (problem) {
      if (id === latest && !page.signal.aborted) result.replaceChildren(failure(problem, verify));
    }
  }

  const head = element(
    "div",
    { class: "head explain-time" },
    element("h2", {}, element("label", { for: "verify-days" }, "Verify ticks")),
    days,
    element("button", { type: "button", on: { click: verify } }, "Verify"),
    element("span", { class: "soft" }, "Does every tick have exactly one run or recorded skip, and did the runs succeed?"),
  );
  const reset = () => ([latest, result.hidden] = [latest + 1, true]);
  return { root: element("section", { class: "card question", "aria-label": "Verification" }, head, result), reset };
}

function add(total, body) {
  for (const name of ["due", "unaccounted"]) total[name] += body[name];
  for (const name of ["results", ...BY_REASON]) {
    for (const [reason, ticks] of Object.entries(body[name])) total[name][reason] = (total[name][reason] ?? 0) + ticks;
  }
  for (const key of LISTED.map((name) => `${name}_ranges`)) total[key] = [...total[key], ...body[key]].slice(0, RANGES_SHOWN_MAX + 1);
}

function hasFailures({ unaccounted, results, skipped }) {
  return Boolean(unaccounted || results.dead || results.cancelled || skipped.misfire || skipped.deadline);
}

function summaryOf(total) {
  const part = (ticks, name) => `${ticks.toLocaleString("en")} ${name}`;
  const byReason = (name, counts) => counts.map(([reason, ticks]) => part(ticks, reason === name ? name : `${name} (${reason})`));
  const { results } = total;
  return [
    part(total.due, "due"),
    part(results.succeeded, "succeeded"),
    ...["dead", "cancelled", "running"].filter((name) => results[name]).map((name) => part(results[name], name)),
    ...byReason("waiting", Object.entries(total.pending)),
    ...byReason("skipped", Object.entries(total.skipped).filter(([reason]) => !(reason in results))),
    ...byReason("unverifiable", Object.entries(total.unverifiable)),
    part(total.unaccounted, "unaccounted"),
  ].join(", ");
}

function rangesOf(total, name) {
  return total[`${name}_ranges`].map((item, index) => {
    if (index === RANGES_SHOWN_MAX) return element("p", { class: "soft" }, "Run ", element("code", {}, "horae verify"), " to see more.");
    const times = [...new Set([item.first_at, item.last_at])].map((time) => formatTime(time)).join(" to ");
    const link = element("a", { href: pageUrl(jobUrl(item.job_id), { at: item.first_at }) }, item.job_name);
    return element("p", {}, link, `: ${item.ticks === null ? "ticks" : count(item.ticks, "tick")} ${name} (${item.reason}), ${times}`);
  });
}
