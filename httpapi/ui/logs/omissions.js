// What a log lacks, on its node or only on the page, and the words for it.

import { count } from "../lib/format.js";

export class Omissions {
  cutBytes = 0; // The node did not send them.
  unstoredBytes = 0; // The page received them live, but the node did not store them.
  droppedLines = 0; // The first lines, for which the page has no room.
  skippedCharacters = 0; // Live output that arrived faster than the page could read it.
  isMissing = false; // The node could not read the log to its end.

  /** Return the text for the top of the log, or "" if nothing is omitted. */
  label() {
    const sentences = [
      this.cutBytes && `This log is cut: ${count(this.cutBytes, "byte")} omitted from the middle.`,
      this.unstoredBytes && `The stored log is cut: a download or a reload lacks ${count(this.unstoredBytes, "byte")}.`,
      this.droppedLines && `The page omits the first ${count(this.droppedLines, "line")}. Download the log to read its start.`,
      this.skippedCharacters && `The page skipped ${count(this.skippedCharacters, "character")} that arrived too fast.`,
      this.isMissing && "Output is missing, because the log could not be read to its end.",
    ];
    return sentences.filter(Boolean).join(" ");
  }

  /** Return the text that follows the number of matches, or "" if all output was searched. */
  searchCaveat() {
    const amounts = [
      this.cutBytes && count(this.cutBytes, "byte"),
      this.droppedLines && count(this.droppedLines, "line"),
      this.skippedCharacters && count(this.skippedCharacters, "character"),
      this.isMissing && "the missing output",
    ].filter(Boolean);
    return amounts.length ? ` (${amounts.join(" and ")} not searched: matches may be missing)` : "";
  }
}
