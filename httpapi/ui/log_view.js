// What a run puts out, as it puts it out. It is untrusted text: it becomes text nodes and nothing else.

import { element } from "./dom.js";
import { request, runPath } from "./api.js";
import { acting } from "./dialogs.js";
import { follow } from "./stream.js";

const SHOWN_CHARACTERS_MAX = 1000000;
const STUCK_PX = 24;
const LIGHTS = {
  connecting: "Connecting…",
  live: "Following live",
  lost: "Not live: trying again",
  paused: "Paused while nobody looks",
  ended: "Complete",
};

/** The log of all attempts of a run, one after the other, until the run is over. `onEnd` is told how it ended. */
export function logView(runId, { signal, onEnd }) {
  const box = element("pre", { class: "log", tabindex: "0", role: "log", "aria-live": "off", "aria-label": "Log" });
  const light = element("span", { class: "live", role: "status" });
  const save = acting(element("button", { type: "button", class: "small" }, "Download the last attempt's log"), () => download(runId, signal));
  const note = element("p", { class: "soft", hidden: true }, "The beginning is no longer shown here. ", save);
  let characters = 0;
  let put = 0;

  function add(node) {
    const atEnd = box.scrollHeight - box.scrollTop - box.clientHeight < STUCK_PX;
    box.append(node);
    characters += node.textContent.length;
    while (characters > SHOWN_CHARACTERS_MAX && box.childNodes.length > 1) {
      characters -= box.firstChild.textContent.length;
      box.firstChild.remove();
      note.hidden = false;
    }
    if (atEnd) box.scrollTop = box.scrollHeight;
  }

  const mark = (words) => add(element("span", { class: "log-mark" }, words));
  const told = {
    attempt: (data) => mark(`Attempt ${data.attempt}${data.node ? ` on ${data.node}` : ""}`),
    notice: (data) => mark(data.detail ?? JSON.stringify(data)),
    log: (data) => {
      if (data.cut_bytes) mark(`${data.cut_bytes} bytes are not kept`);
      const text = data.text ?? decoded(data.base64 ?? "");
      put += text.length;
      add(document.createTextNode(text));
    },
  };

  function state(name) {
    light.dataset.state = name;
    light.textContent = LIGHTS[name];
  }

  state("connecting");
  follow(runPath(runId, "/log"), {
    query: { follow: "1" },
    signal,
    onState: (name, fault) => {
      if (name === "lost" && fault?.status === 404) {
        state("ended");
        mark("There is no log.");
      } else {
        state(name);
        if (fault?.status === 502 && box.lastChild?.textContent !== fault.message) mark(fault.message);
      }
    },
    onEvent: (event) => {
      if (event.name === "end") {
        state("ended");
        if (put === 0) mark("There was no output.");
        onEnd(event.data);
        return "end";
      }
      told[event.name]?.(event.data);
      return "";
    },
  });
  return element(
    "section",
    { class: "card", "aria-label": "Log of the run" },
    element("div", { class: "card-head" }, element("h2", {}, "Log"), light),
    note,
    box,
  );
}

/** Asked for like anything else: a link would not send the token. */
async function download(runId, signal) {
  const response = await request("GET", runPath(runId, "/log"), { signal });
  const address = URL.createObjectURL(await response.blob());
  signal.addEventListener("abort", () => URL.revokeObjectURL(address));
  element("a", { href: address, download: `${runId}.log` }).click();
}

/** Bytes that are no UTF-8, with a sign for each that has no meaning. */
function decoded(base64) {
  return new TextDecoder().decode(Uint8Array.from(atob(base64), (character) => character.charCodeAt(0)));
}
