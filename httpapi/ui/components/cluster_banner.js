// The banners on every page while the whole cluster is paused, or keeps its own time after a clock jump.

import { element } from "../lib/dom.js";
import { request } from "../lib/api.js";
import { setClockJump } from "../lib/clock.js";
import { rememberNodes } from "./connection_banner.js";

/** The findings that a page need not repeat. */
export const BANNER_CODES = ["cluster_paused", "clock_jump"];
const POLL_MS = 10000; // Poll, because there is no event for either.
const banner = document.getElementById("pause");
let latest = 0;

function notice(text, command) {
  return element("p", { class: "notice failure", role: "alert" }, text, element("code", {}, command), ".");
}

/** Show or hide the banners for the cluster status. */
export function showBanners(cluster) {
  const { pause, clock_jump: jump } = cluster;
  rememberNodes(cluster);
  setClockJump(jump?.offset_s ?? 0);
  const notices = [
    pause && notice(`The cluster is paused, so no job starts${pause.reason ? `: ${pause.reason}` : ""}. To resume it, run `, "horae cluster resume"),
    jump &&
      notice(
        `Most members' clocks have jumped ${jump.offset_s > 0 ? "ahead" : "back"}, and the cluster keeps its own time for a few minutes. Correct the clocks or, if they are right, run `,
        "horae cluster accept-time",
      ),
  ].filter(Boolean);
  if (notices.map((item) => item.textContent).join("") === banner.textContent) return; // A screen reader would repeat it.
  banner.replaceChildren(...notices);
}

/** Update the banners from this node's replica. Errors and token prompts are left to the page's own requests. */
export async function refreshBanners() {
  if (document.visibilityState !== "visible") return;
  const requestId = ++latest;
  const cluster = await request("GET", "/v1/cluster", { query: { consistency: "local" }, prompt: false })
    .then((response) => response.json())
    .catch(() => null);
  if (cluster !== null && requestId === latest) showBanners(cluster);
}

setInterval(refreshBanners, POLL_MS);
document.addEventListener("visibilitychange", refreshBanners);
document.addEventListener("signed-in", refreshBanners);
