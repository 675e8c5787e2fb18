// The input for a time, on every page. It shows its zone, and the node decides which instant the text means.
// A datetime-local input would not do: it reads an impossible date as empty, and cannot tell apart a repeated hour.

import { Problem, request } from "../lib/api.js";
import { element } from "../lib/dom.js";
import { displayZone, isRepeatedTime, offsetText, toLocalTime } from "../lib/timezone.js";

export class TimeInput {
  /** The time in RFC 3339, or null if the input is empty. It follows the text only after `parse`. */
  instant = null;
  #zone = displayZone();
  #parsedText = "";

  /** The caller places `control`, and `zoneNote` at the end of its label. */
  constructor(attributes, instant = null) {
    this.control = element("input", { type: "text", class: "time", placeholder: "YYYY-MM-DD hh:mm", autocomplete: "off", spellcheck: "false", ...attributes });
    this.zoneNote = element("span", { class: "soft" });
    this.show(instant);
  }

  /** Show an instant in the display zone. As long as the text is not edited, the instant keeps its milliseconds too. */
  show(instant) {
    this.instant = Number.isNaN(Date.parse(instant)) ? null : instant;
    this.#zone = displayZone();
    this.zoneNote.textContent = `, in ${this.#zone}`;
    this.#parsedText = this.instant === null ? "" : textOf(this.instant);
    this.control.value = this.#parsedText;
  }

  /** Convert the text to the display zone. A text that is no time stays as it is, with the zone that it was typed in. */
  async showInZone() {
    await this.parse().then((instant) => this.show(instant), () => {});
  }

  /** Update `instant` from the text, and return it. Throws a Problem whose message says what is wrong. */
  async parse() {
    while (this.control.value !== this.#parsedText) { // The user may type on while the node answers.
      const text = this.control.value;
      this.instant = text.trim() ? await parseTime(text, this.#zone) : null;
      this.#parsedText = text;
    }
    return this.instant;
  }
}

function textOf(instant) {
  return toLocalTime(instant).replace("T", " ") + (isRepeatedTime(instant) ? offsetText(instant) : "");
}

async function parseTime(text, tz) {
  try {
    return (await (await request("GET", "/v1/times:parse", { query: { text, tz } })).json()).at;
  } catch (problem) {
    const [error] = problem.errors ?? [];
    throw error ? new Problem({ status: problem.status, detail: error.message }) : problem;
  }
}
