// A terminal emulator that is set up for a record: output can redraw its recent lines, but cannot clear the screen.

import { Terminal } from "../vendor/@xterm/headless/xterm-headless.mjs";

const COLUMNS = 250; // Every line costs time in proportion to this. Longer lines wrap, and are joined again.
const ROWS = 100; // How far the cursor can move up.
// The final characters of the control sequences that take effect (ECMA-48): relative moves, edits within a line, and styles.
// The others address or clear the whole screen, switch to another one, or repeat their work as often as the output asks.
const HONOURED = "ABCDEFG`su@KPXm";
const REORDERING = /[\u202a-\u202e\u2066-\u2069]/g;
export const CANCEL = "\x18"; // Ends an unfinished sequence.

/** Create an emulator. It keeps one row above the screen, which `onScroll` must read before the next one replaces it. */
export function createEmulator() {
  const options = { cols: COLUMNS, rows: ROWS, scrollback: 1, convertEol: true, logLevel: "off", allowProposedApi: true };
  const emulator = new Terminal(options);
  const { parser } = emulator;
  const ignore = () => true;
  for (const final of characters("@", "~")) {
    parser.registerCsiHandler({ final }, ([mode]) => !HONOURED.includes(final) && !(final === "J" && mode === 0));
    parser.registerCsiHandler({ prefix: "?", final }, ignore);
    for (const intermediates of " '") parser.registerCsiHandler({ intermediates, final }, ignore);
  }
  // Binary output would switch to another character set, or fill the screen with a test pattern.
  for (const final of characters("0", "~")) {
    for (const intermediates of "#()*+-.") parser.registerEscHandler({ intermediates, final }, ignore);
  }
  for (const final of "cM") parser.registerEscHandler({ final }, ignore); // A reset, and a move up that can scroll rows away.
  parser.registerOscHandler(8, ignore); // A link.
  return emulator;
}

/** Return output as the emulator may read it. A line break ends any sequence, so that none can swallow the rest. */
export function confined(output) {
  return output.replace(REORDERING, "").replaceAll("\n", `${CANCEL}\n`);
}

function characters(first, last) {
  const [start, end] = [first.charCodeAt(0), last.charCodeAt(0)];
  return Array.from({ length: end - start + 1 }, (_, index) => String.fromCharCode(start + index));
}
