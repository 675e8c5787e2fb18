// Convert terminal output to blocks of plain text with style ranges. The output is untrusted.

import { styleOf } from "./cell_style.js";
import { CANCEL, confined, createEmulator } from "./emulator.js";

const BLOCK_CHARACTERS = 8000;
const BLOCK_LINES = 400;
const LINE_CHARACTERS_MAX = 8000;
const LINE_STYLES_MAX = 500;
const SLICE_CHARACTERS = 4096; // The emulator lets the page respond only between two writes.

/** Lines of output, collected in blocks. A block is {text, styles, lines}, where `styles` lists [offset, class names] at each
 * change of style. Its text ends with a line break. Only the last block changes.
 *
 * Output is parsed in the background. `onChange` is called whenever `take` has something new. */
export class Terminal {
  waitingCharacters = 0;
  #emulator = createEmulator();
  #cell = this.#emulator.buffer.normal.getNullCell();
  #line = null; // The last line that has left the screen. The screen's first row may continue it.
  #block = newBlock();
  #full = [];
  #isClosed = false;

  constructor(onChange = () => {}) {
    this.#emulator.onWriteParsed(onChange);
    this.#emulator.onScroll(() => this.#buffer.baseY > 0 && this.#keepRow());
  }

  /** Add the next piece of output. It may end within an escape sequence. */
  write(piece) {
    this.waitingCharacters += piece.length;
    for (let start = 0; start < piece.length; start += SLICE_CHARACTERS) {
      const slice = piece.slice(start, start + SLICE_CHARACTERS);
      this.#emulator.write(confined(slice), () => {
        this.waitingCharacters -= slice.length;
      });
    }
  }

  /** Add a line that is not output. What follows does not continue what came before. */
  note(text) {
    this.#emulator.write(CANCEL, () => {
      for (const line of this.#openLines()) this.#keep(line);
      this.#keep({ text, styles: [[0, "log-note"]] });
      this.#emulator.reset();
      this.#line = null;
    });
  }

  /** Wait until all that was added has been parsed. */
  parsed() {
    return new Promise((resolve) => this.#emulator.write("", resolve));
  }

  /** Return the blocks that were completed since the last call, and last the one that can still change. */
  take() {
    const last = { ...this.#block, styles: [...this.#block.styles] };
    for (const line of this.#openLines()) append(last, line);
    return [...this.#full.splice(0), last];
  }

  /** Return a block with the last lines that are still on the screen, each shortened to `lengthMax`. */
  tail(lines, lengthMax) {
    const block = newBlock();
    const open = this.#openLines();
    const end = open.findLastIndex(({ text }) => text.trim() !== "") + 1;
    for (const { text, styles } of open.slice(0, end).slice(-lines)) {
      append(block, { text: text.slice(0, lengthMax), styles: styles.filter(([offset]) => offset < lengthMax) });
    }
    return block;
  }

  /** Stop collecting lines, so that output that is still waiting costs little. */
  close() {
    this.#isClosed = true;
  }

  /** A reset replaces the buffer, so it must not be kept. */
  get #buffer() {
    return this.#emulator.buffer.normal;
  }

  #keepRow() {
    if (this.#isClosed) return;
    const line = this.#withRow(this.#line, 0);
    if (this.#line !== null && line !== this.#line) this.#keep(this.#line);
    this.#line = line;
  }

  #keep(line) {
    if (this.#block.text.length >= BLOCK_CHARACTERS || this.#block.lines >= BLOCK_LINES) {
      this.#full.push(this.#block);
      this.#block = newBlock();
    }
    append(this.#block, line);
  }

  /** Return the lines that are in no block yet, without the unused rows at the bottom of the screen. */
  #openLines() {
    const { baseY, cursorY, length } = this.#buffer;
    let end = length;
    while (end > baseY + cursorY && this.#buffer.getLine(end - 1).translateToString(true) === "") end -= 1;
    const lines = this.#line === null ? [] : [structuredClone(this.#line)];
    for (let index = baseY; index < end; index += 1) {
      const line = this.#withRow(lines.at(-1), index);
      if (line !== lines.at(-1)) lines.push(line);
    }
    return lines;
  }

  /** Add a row of the emulator to `previous` if it continues that line, or else to a new line. Return that line. */
  #withRow(previous, index) {
    const row = this.#buffer.getLine(index);
    const continues = row.isWrapped && previous?.text.length < LINE_CHARACTERS_MAX;
    const line = continues ? previous : { text: "", styles: [] };
    const text = row.translateToString(true);
    for (let [column, offset] = [0, 0]; offset < text.length && line.styles.length < LINE_STYLES_MAX; ) {
      const cell = row.getCell(column, this.#cell);
      const style = styleOf(cell);
      if (style !== line.styles.at(-1)?.[1]) line.styles.push([line.text.length + offset, style]);
      offset += cell.getChars().length || 1;
      column += cell.getWidth() || 1;
    }
    line.text += text;
    return line;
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
