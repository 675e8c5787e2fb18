// Polling for pages that have no event stream.

import { element, redraw } from "./dom.js";
import { sleep } from "./clock.js";
import { asOf, failed, loading } from "../components/view.js";

/** Poll `fetchData(signal)` every `intervalMs` and show `draw(result)`, with the update time and a Refresh button.
 * `subject` names the data in the loading message. `controls` go next to the heading. Returns the content element, with a
 * `reload()` method. */
export function showPolled(page, { subject, intervalMs, fetchData, draw, intro = null, controls = null }) {
  const content = element("div", { class: "place" }, loading(subject));
  const when = element("span");
  let latest = 0;

  async function load() {
    const requestId = ++latest;
    try {
      const result = await fetchData(page.signal);
      if (requestId !== latest || page.signal.aborted) return;
      redraw(content, draw(result));
      when.replaceChildren(asOf());
    } catch (problem) {
      if (requestId === latest && !page.signal.aborted) failed(content, problem, load);
    }
  }

  async function poll() {
    while (!page.signal.aborted) {
      if (document.visibilityState === "visible") await load();
      await sleep(intervalMs, page.signal).catch(() => {});
    }
  }

  const refresh = element("button", { type: "button", on: { click: load } }, "Refresh");
  page.show(element("div", { class: "head" }, page.heading, controls, when, refresh), intro, content);
  content.reload = load;
  poll();
  return content;
}
