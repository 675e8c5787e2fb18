// The log card of the run page: one attempt at a time, live, with search and download.

import { element } from "../lib/dom.js";
import { request, runPath } from "../lib/api.js";
import { count } from "../lib/format.js";
import { follow } from "../lib/stream.js";
import { withAction } from "../components/dialogs.js";
import { FINAL } from "../components/states.js";
import { LogBox } from "./log_box.js";
import { Omissions } from "./omissions.js";
import { Terminal } from "./terminal.js";

const DRAW_EVERY_MS = 100;
const WAITING_CHARACTERS_MAX = 30000000; // More than a node can store. Only live output can outrun the terminal this far.
const UNCUT_BYTES = 512 * 1024; // A node stores all of a log whose last piece starts before this offset.
const CUT_HEADER = "Horae-Log-Cut-Bytes";
const WRAP_KEY = "horae-log-wrap";
const LABELS = {
  connecting: "Connecting…",
  loading: "Loading…",
  live: "Following live",
  lost: "Reconnecting…",
  paused: "Paused while the tab is hidden",
  ended: "Complete",
  cut: "Ended, with output cut",
  missing: "Output is missing",
};

/** Shows the attempt in the URL's `attempt` parameter, or else the latest one. `onEnd` is called when its log ends, and
 * `onShow(run, attempt)` after each update. */
export class LogView {
  #page;
  #onEnd;
  #onShow;
  #run = null;
  #shown = null; // {attempt, box, controller, hasEnded, omitted}
  #attempts = element("select", { "aria-label": "Attempt", on: { change: () => this.choose(this.#attempts.value) } });
  #search = element("input", { type: "search", "aria-label": "Search the log", placeholder: "Search the log", autocomplete: "off" });
  #matches = element("span", { class: "soft", role: "status" });
  #steps = [this.#stepButton("Previous match", "↑", -1), this.#stepButton("Next match", "↓", 1)];
  #wrap = element("input", { type: "checkbox", checked: localStorage.getItem(WRAP_KEY) !== "off" });
  #indicator = element("span", { class: "live", role: "status" });
  #cut = element("p", { class: "notice log-cut", role: "status", hidden: true });
  #place = element("div", { class: "place" });

  constructor(page, onEnd, onShow) {
    [this.#page, this.#onEnd, this.#onShow] = [page, onEnd, onShow];
    const download = withAction(element("button", { type: "button" }, "Download"), () => this.#download());
    this.root = element(
      "section",
      { class: "card log-card", "aria-label": "Run log", hidden: true },
      element("div", { class: "card-head" }, element("h2", {}, "Log"), this.#indicator),
      element(
        "div",
        { class: "log-tools" },
        this.#attempts,
        element("div", { class: "log-search" }, this.#search, this.#steps, this.#matches),
        element("label", {}, this.#wrap, "Wrap lines"),
        download,
      ),
      this.#cut,
      this.#place,
    );
    this.#search.addEventListener("input", () => this.#find((box) => box.search(this.#search.value)));
    this.#search.addEventListener("keydown", (event) => event.key === "Enter" && this.#find((box) => box.step(event.shiftKey ? -1 : 1)));
    this.#wrap.addEventListener("change", () => {
      localStorage.setItem(WRAP_KEY, this.#wrap.checked ? "on" : "off");
      this.#shown.box.root.classList.toggle("wrapped", this.#wrap.checked);
    });
    page.signal.addEventListener("abort", () => this.#shown?.controller.abort());
  }

  /** Show the log of a run, which has just been read. */
  update(run) {
    this.#run = run;
    this.root.hidden = Boolean(run.nodes) || (run.state === "skipped" && run.attempts.length === 0);
    if (this.root.hidden) return;
    const outcomes = new Map(run.attempts.map((attempt) => [attempt.attempt, attempt.outcome.replace("_", " ")]));
    if (!outcomes.has(run.attempt) && (outcomes.size === 0 || ["claimed", "running"].includes(run.state))) {
      outcomes.set(run.attempt, run.state);
    }
    const wanted = Number(this.#page.query.get("attempt"));
    const attempt = outcomes.has(wanted) ? wanted : Math.max(...outcomes.keys());
    const options = [...outcomes].map(([value, outcome]) => element("option", { value }, `Attempt ${value}: ${outcome}`));
    this.#attempts.replaceChildren(...options.reverse());
    this.#attempts.value = attempt;
    const finished = run.attempts.find((item) => item.attempt === attempt);
    // A redrive reuses the number of an attempt that never started.
    const isReopened = this.#shown?.hasEnded && !finished && !FINAL.has(run.state);
    if (attempt !== this.#shown?.attempt || isReopened) this.#follow(attempt);
    this.#onShow(run, attempt);
  }

  /** Show an attempt, and keep its number in the URL. */
  choose(attempt) {
    this.#page.query.set("attempt", attempt);
    history.replaceState(null, "", `${location.pathname}?${this.#page.query}`);
    this.update(this.#run);
  }

  #stepButton(label, symbol, direction) {
    const click = () => this.#find((box) => box.step(direction));
    return element("button", { type: "button", "aria-label": label, title: label, on: { click } }, symbol);
  }

  /** Change the search, if `change` is given, and show the number of matches. */
  #find(change = null) {
    change?.(this.#shown.box);
    const { number, total } = this.#shown.box.matches();
    const text = number ? `${number} of ${total}` : count(total, "match", "matches");
    const caveat = this.#shown.omitted.searchCaveat();
    this.#matches.textContent = this.#search.value ? text + caveat : "";
    for (const button of this.#steps) button.disabled = total === 0;
  }

  #follow(attempt) {
    this.#shown?.controller.abort();
    const controller = new AbortController();
    const { signal } = controller;
    const box = new LogBox(signal);
    const omitted = new Omissions();
    const shown = (this.#shown = { attempt, box, controller, hasEnded: false, omitted });
    let [timer, lastNote, lastOffset] = [null, null, null];
    const draw = () => {
      clearTimeout(timer);
      timer = null;
      if (signal.aborted) return;
      box.add(terminal.take());
      omitted.droppedLines = box.droppedLines;
      const label = omitted.label();
      if (label !== this.#cut.textContent) this.#cut.textContent = label;
      this.#cut.hidden = label === "";
      this.#find();
    };
    const terminal = new Terminal(() => {
      timer ??= setTimeout(draw, DRAW_EVERY_MS);
    });
    signal.addEventListener("abort", () => terminal.close());
    const note = (text) => {
      if (text !== lastNote) terminal.note(text);
      lastNote = text;
    };
    const state = (name) => {
      this.#indicator.dataset.state = name;
      this.#indicator.textContent = LABELS[name];
    };
    const onState = (name, error) => {
      const isStored = this.#run.attempts.some((one) => one.attempt === attempt);
      state(error?.status === 404 ? "missing" : name === "live" && isStored ? "loading" : name);
      if (error?.status === 404) note(`No log is available. ${error.message}`);
      else if ([502, 503].includes(error?.status)) note(error.message);
    };
    const onOutput = (data) => {
      const text = data.text ?? decodeBase64(data.base64);
      lastOffset = data.offset;
      omitted.cutBytes += data.cut_bytes ?? 0;
      if (data.cut_bytes) terminal.note(`${count(data.cut_bytes, "byte")} omitted`);
      if (terminal.waitingCharacters < WAITING_CHARACTERS_MAX) terminal.write(text);
      else omitted.skippedCharacters += text.length;
    };
    const onEnd = async (data) => {
      omitted.isMissing = Boolean(data.incomplete_attempts);
      if (lastOffset === null && !omitted.isMissing) terminal.note("No output.");
      // Live output reaches the page even where the node does not store it.
      if (omitted.cutBytes === 0 && lastOffset > UNCUT_BYTES) omitted.unstoredBytes = await this.#storedCut(attempt, signal);
      await terminal.parsed();
      if (signal.aborted) return;
      draw();
      if (omitted.isMissing) state("missing");
      else state(omitted.label() ? "cut" : "ended");
      shown.hasEnded = true;
      this.#onEnd();
    };
    const onEvent = ({ name, data }) => {
      if (name === "log") onOutput(data);
      else if (name === "notice") note(data.detail);
      else if (name === "end") onEnd(data);
      return name;
    };
    box.root.classList.toggle("wrapped", this.#wrap.checked);
    this.#place.replaceChildren(box.root);
    this.#cut.hidden = true;
    this.#find(() => box.search(this.#search.value));
    follow(runPath(this.#run.run_id, "/log"), { query: { follow: "1", attempt }, signal, onState, onEvent });
  }

  /** Return the number of bytes that the stored log lacks, or 0 if it cannot be read. */
  async #storedCut(attempt, signal) {
    try {
      const response = await request("GET", runPath(this.#run.run_id, "/log"), { query: { attempt }, signal, isStream: true });
      await response.body.cancel();
      return Number(response.headers.get(CUT_HEADER));
    } catch {
      return 0; // The page has all the output, and a download reports its own failure.
    }
  }

  /** Download the raw log with fetch, because a plain link would not send the token. */
  async #download() {
    const [{ run_id: runId }, { attempt }, { signal }] = [this.#run, this.#shown, this.#page];
    const response = await request("GET", runPath(runId, "/log"), { query: { attempt }, signal, isStream: true });
    const cutBytes = Number(response.headers.get(CUT_HEADER));
    const label = cutBytes ? `[horae: this log is cut: ${count(cutBytes, "byte")} omitted from the middle]\n` : "";
    const url = URL.createObjectURL(new Blob([label, await response.blob()], { type: "text/plain" }));
    signal.addEventListener("abort", () => URL.revokeObjectURL(url));
    element("a", { href: url, download: `${runId}-attempt-${attempt}.log` }).click();
  }
}

/** Decode base64 output, replacing invalid UTF-8 with U+FFFD. */
function decodeBase64(base64) {
  return new TextDecoder().decode(Uint8Array.from(atob(base64), (character) => character.charCodeAt(0)));
}
