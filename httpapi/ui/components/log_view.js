// Live run log. The output is untrusted, so it is rendered only as text nodes.

import { element } from "../lib/dom.js";
import { request, runPath } from "../lib/api.js";
import { withAction } from "./dialogs.js";
import { follow } from "../lib/stream.js";

const SHOWN_CHARACTERS_MAX = 1000000;
const AUTOSCROLL_PX = 24;
const LABELS = {
  connecting: "Connecting…",
  live: "Following live",
  lost: "Reconnecting…",
  paused: "Paused while the tab is hidden",
  ended: "Complete",
  missing: "Output is missing",
};

/** Stream the logs of all attempts until the run ends, then call `onEnd` with the final event. */
export function logView(runId, { signal, onEnd }) {
  const box = element("pre", { class: "log", tabindex: "0", role: "log", "aria-live": "off", "aria-label": "Log" });
  const indicator = element("span", { class: "live", role: "status" });
  const save = withAction(element("button", { type: "button", class: "small" }, "Download the last attempt's log"), () => download(runId, signal));
  const note = element("p", { class: "soft", hidden: true }, "Earlier output is not shown. ", save);
  let characters = 0;
  let outputLength = 0;

  function add(node) {
    const atEnd = box.scrollHeight - box.scrollTop - box.clientHeight < AUTOSCROLL_PX;
    box.append(node);
    characters += node.textContent.length;
    while (characters > SHOWN_CHARACTERS_MAX && box.childNodes.length > 1) {
      characters -= box.firstChild.textContent.length;
      box.firstChild.remove();
      note.hidden = false;
    }
    if (atEnd) box.scrollTop = box.scrollHeight;
  }

  const mark = (label) => add(element("span", { class: "log-mark" }, label));
  const handlers = {
    attempt: (data) => mark(`Attempt ${data.attempt}${data.node ? ` on ${data.node}` : ""}`),
    notice: (data) => mark(data.detail ?? JSON.stringify(data)),
    log: (data) => {
      if (data.cut_bytes) mark(`${data.cut_bytes} bytes omitted`);
      const text = data.text ?? decodeBase64(data.base64 ?? "");
      outputLength += text.length;
      add(document.createTextNode(text));
    },
  };

  function state(name) {
    indicator.dataset.state = name;
    indicator.textContent = LABELS[name];
  }

  state("connecting");
  follow(runPath(runId, "/log"), {
    query: { follow: "1" },
    signal,
    onState: (name, error) => {
      if (name === "lost" && error?.status === 404) {
        state("missing");
        mark(`No log is available. ${error.message}`);
      } else {
        state(name);
        if ([502, 503].includes(error?.status) && box.lastChild?.textContent !== error.message) mark(error.message);
      }
    },
    onEvent: (event) => {
      if (event.name === "end") {
        state(event.data.incomplete_attempts ? "missing" : "ended");
        if (outputLength === 0 && !event.data.incomplete_attempts) mark("No output.");
        onEnd(event.data);
        return "end";
      }
      handlers[event.name]?.(event.data);
      return "";
    },
  });
  return element(
    "section",
    { class: "card", "aria-label": "Run log" },
    element("div", { class: "card-head" }, element("h2", {}, "Log"), indicator),
    note,
    box,
  );
}

/** Download the log with fetch, because a plain link would not send the token. */
async function download(runId, signal) {
  const response = await request("GET", runPath(runId, "/log"), { signal });
  const url = URL.createObjectURL(await response.blob());
  signal.addEventListener("abort", () => URL.revokeObjectURL(url));
  element("a", { href: url, download: `${runId}.log` }).click();
}

/** Decode base64 output, replacing invalid UTF-8 with U+FFFD. */
function decodeBase64(base64) {
  return new TextDecoder().decode(Uint8Array.from(atob(base64), (character) => character.charCodeAt(0)));
}
