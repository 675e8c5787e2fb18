// Convert terminal output to blocks of plain text with style ranges. The output is untrusted.

import { createAnsiSequenceParser, createColorPalette } from "../vendor/ansi-sequence-parser/index.js";

const BLOCK_CHARACTERS = 4000;
const BLOCK_LINES = 200;
const LINE_CHARACTERS_MAX = 8000;
const LINE_STYLES_MAX = 500;
const SEQUENCE_CHARACTERS_MAX = 4096;
const SGR_CHARACTERS_MAX = 64;

// The library knows only colour sequences (SGR), so everything else is removed here (ECMA-48).
const CONTROL = new RegExp(
  [
    String.raw`\x1b\[([0-9;:]*)m`,
    String.raw`\x1b\[[0-?]*[ -/]*[@-~]`,
    String.raw`\x1b[\]PX^_][^\x07\x1b\n]*(?:\x07|\x1b\\)?`, // Strings, such as links and window titles.
    String.raw`\x1b[ -/]*[0-~]`,
    String.raw`[\x00-\x08\x0a-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069]`, // The last ones reorder text.
  ].join("|"),
  "g",
);
const UNFINISHED = /\x1b(?:\[[0-?]*[ -/]*|[\]PX^_][^\x07\x1b\n]*\x1b?|[ -/]*)$/;
const HUES = ["red", "yellow", "green", "cyan", "blue", "magenta"];
const PALETTE = createColorPalette();

/** Lines of output, collected in blocks. A block is {text, styles, lines}, where `styles` lists [offset, class names] at each
 * change of style. Its text ends with a line break. Only the last block grows. */
export class Terminal {
  #parser = createAnsiSequenceParser();
  #unfinished = "";
  #style = "";
  #line = { text: "", styles: [] };
  #hasReturned = false;
  #block = newBlock();
  #full = [];

  /** Add the next piece of output. It may end within an escape sequence. */
  write(piece) {
    let text = this.#unfinished + piece;
    this.#unfinished = UNFINISHED.exec(text.slice(-SEQUENCE_CHARACTERS_MAX))?.[0] ?? "";
    text = text.slice(0, text.length - this.#unfinished.length);
    let position = 0;
    for (const { 0: control, 1: parameters, index } of text.matchAll(CONTROL)) {
      this.#print(text.slice(position, index));
      position = index + control.length;
      if (control === "\n") this.#endLine();
      else if (control === "\r") this.#hasReturned = true;
      else if (parameters?.length <= SGR_CHARACTERS_MAX) this.#setStyle(parameters);
    }
    this.#print(text.slice(position));
  }

  /** Add a line that is not output. What follows does not continue what came before. */
  note(text) {
    if (this.#line.text) this.#endLine();
    this.#unfinished = "";
    this.#setStyle("0");
    this.#line = { text, styles: [[0, "log-note"]] };
    this.#endLine();
  }

  /** Return the blocks that were completed since the last call, and last the one that is still growing. */
  take() {
    const last = { ...this.#block, styles: [...this.#block.styles] };
    if (this.#line.text) append(last, this.#line);
    return [...this.#full.splice(0), last];
  }

  #print(text) {
    if (text === "") return;
    if (this.#hasReturned) this.#line = { text: "", styles: [] }; // A progress bar redraws its line.
    this.#hasReturned = false;
    for (let start = 0; start < text.length; ) {
      if (this.#line.text.length >= LINE_CHARACTERS_MAX) this.#endLine();
      const line = this.#line;
      const part = text.slice(start, start + LINE_CHARACTERS_MAX - line.text.length);
      const isNewStyle = line.styles.at(-1)?.[1] !== this.#style && line.styles.length < LINE_STYLES_MAX;
      if (isNewStyle) line.styles.push([line.text.length, this.#style]);
      line.text += part;
      start += part.length;
    }
  }

  #endLine() {
    if (this.#block.text.length >= BLOCK_CHARACTERS || this.#block.lines >= BLOCK_LINES) {
      this.#full.push(this.#block);
      this.#block = newBlock();
    }
    append(this.#block, this.#line);
    this.#line = { text: "", styles: [] };
    this.#hasReturned = false;
  }

  #setStyle(parameters) {
    // The library ignores an empty parameter, which means 0, and does not know the form with colons.
    const codes = parameters.split(";").map((code) => code.replace("::", ":").replaceAll(":", ";") || "0");
    const [{ foreground, background, decorations }] = this.#parser.parse(`\x1b[${codes.join(";")}m `);
    const names = [...decorations, foreground && hueOf(foreground), background && `on-${hueOf(background)}`];
    this.#style = names.filter(Boolean).map((name) => `ansi-${name}`).join(" ");
  }
}

function newBlock() {
  return { text: "", styles: [], lines: 0 };
}

function append(block, line) {
  for (const [offset, style] of line.styles) {
    if (block.styles.at(-1)?.[1] !== style) block.styles.push([block.text.length + offset, style]);
  }
  block.text += `${line.text}\n`;
  block.lines += 1;
}

/** Return the nearest of the few colours that both themes can show with enough contrast. */
function hueOf(colour) {
  const [red, green, blue] = (PALETTE.value(colour) ?? "#000000").match(/\w\w/g).map((digits) => parseInt(digits, 16));
  const [low, high] = [Math.min(red, green, blue), Math.max(red, green, blue)];
  if (high - low < 40) return high > 60 && high < 190 ? "grey" : "plain";
  const angle = Math.atan2(Math.sqrt(3) * (green - blue), 2 * red - green - blue);
  return HUES.at(Math.round(angle / (Math.PI / 3)));
}
