// The banner on every page while the whole cluster is paused.

import { element } from "../lib/dom.js";
import { request } from "../lib/api.js";

const POLL_MS = 10000; // Poll, because there is no event for a pause.
const banner = document.getElementById("pause");
let latest = 0;

/** Show or hide the banner for the `pause` field of the cluster status. */
export function showPause(pause) {
  const text = pause ? `The cluster is paused, so no job starts${pause.reason ? `: ${pause.reason}` : ""}. To resume it, run ` : null;
  if (text === (banner.firstChild?.firstChild.textContent ?? null)) return; // A screen reader would repeat it.
  banner.replaceChildren(...(pause ? [element("p", { class: "notice failure", role: "alert" }, text, element("code", {}, "horae cluster resume"), ".")] : []));
}

/** Update the banner from this node's replica. Errors and token prompts are left to the page's own requests. */
export async function refreshPause() {
  if (document.visibilityState !== "visible") return;
  const requestId = ++latest;
  const cluster = await request("GET", "/v1/cluster", { query: { consistency: "local" }, prompt: false })
    .then((response) => response.json())
    .catch(() => null);
  if (cluster !== null && requestId === latest) showPause(cluster.pause);
}

setInterval(refreshPause, POLL_MS);
document.addEventListener("visibilitychange", refreshPause);
document.addEventListener("signed-in", refreshPause);
