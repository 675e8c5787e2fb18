// The scrolling text of a log. Output is rendered only as text nodes.
//
// A block is one text node until it is scrolled into view, and only then gets its colours and search matches. The browser
// skips the layout of the other blocks, so the cost of a redraw does not depend on the size of the log.

import { element } from "../lib/dom.js";

const CHARACTERS_MAX = 30000000; // More than a node can store.
const LINES_MAX = 500000; // A browser limits the height of an element.
const MARKS_MAX = 1000; // Per block. More would take long to draw.
const AUTOSCROLL_PX = 24;

export class LogBox {
  root = element("pre", { class: "log", tabindex: "0", role: "log", "aria-live": "off", "aria-label": "Log" });
  droppedLines = 0; // From the start, to stay within the limits.
  #blocks = new Map(); // By element, in order.
  #visible = new Set();
  #last = null;
  #characters = 0;
  #lines = 0;
  #pattern = null;
  #current = null; // {node, index} of the selected match
  #observer = new IntersectionObserver((entries) => this.#onScroll(entries), { root: this.root, rootMargin: "200px" });

  constructor(signal) {
    signal.addEventListener("abort", () => this.#observer.disconnect());
  }

  /** Show the result of Terminal.take(). Its first block replaces the last one so far. */
  add(blocks) {
    const { root } = this;
    const isAtEnd = root.scrollHeight - root.scrollTop - root.clientHeight < AUTOSCROLL_PX;
    blocks.forEach((block, index) => {
      if (index > 0 || this.#last === null) {
        this.#last = root.appendChild(element("span", { class: "log-block" }));
        this.#observer.observe(this.#last);
      }
      this.#characters += block.text.length - (this.#blocks.get(this.#last)?.text.length ?? 0);
      this.#lines += block.lines - (this.#blocks.get(this.#last)?.lines ?? 0);
      this.#blocks.set(this.#last, { ...block, matches: this.#countIn(block) });
      this.#last.style.setProperty("--lines", block.lines);
      this.#paint(this.#last);
    });
    while (this.#characters > CHARACTERS_MAX || this.#lines > LINES_MAX) this.#dropFirst();
    if (isAtEnd && this.#current === null) root.scrollTop = root.scrollHeight;
  }

  /** Mark the matches of a text, ignoring case, and select the first. */
  search(text) {
    this.#pattern = text ? new RegExp(text.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&"), "gi") : null;
    for (const block of this.#blocks.values()) block.matches = this.#countIn(block);
    this.#select(0);
    this.#visible.forEach((node) => this.#paint(node));
  }

  /** Select the next match, or with -1 the previous one. */
  step(direction) {
    const { number, total } = this.matches();
    this.#select((Math.max(number - 1 + direction, -1) + total) % total);
  }

  /** Return the number of matches, and that of the selected one (from 1, or 0 if there is none). */
  matches() {
    let [number, total] = [0, 0];
    for (const [node, block] of this.#blocks) {
      if (node === this.#current?.node) number = total + Math.min(this.#current.index + 1, block.matches);
      total += block.matches;
    }
    return { number, total };
  }

  #select(position) {
    const before = this.#current?.node;
    this.#current = null;
    let index = position;
    for (const [node, block] of this.#blocks) {
      if (this.#current === null && index < block.matches) this.#current = { node, index };
      index -= block.matches;
    }
    for (const node of [before, this.#current?.node]) if (node) this.#paint(node);
    this.#current?.node.querySelector("mark.current").scrollIntoView({ block: "center", inline: "nearest", container: "nearest" });
  }

  #dropFirst() {
    const node = this.root.firstChild;
    const { text, lines } = this.#blocks.get(node);
    this.#characters -= text.length;
    this.#lines -= lines;
    this.droppedLines += lines;
    this.#blocks.delete(node);
    this.#visible.delete(node);
    this.#observer.unobserve(node);
    if (this.#current?.node === node) this.#current = null;
    node.remove();
  }

  #onScroll(entries) {
    for (const { target, isIntersecting } of entries) {
      if (!this.#blocks.has(target) || isIntersecting === this.#visible.has(target)) continue;
      this.#visible[isIntersecting ? "add" : "delete"](target);
      this.#paint(target);
    }
  }

  #countIn(block) {
    let total = 0;
    while (this.#pattern?.test(block.text)) total += 1;
    return total;
  }

  #matchesIn(block) {
    return this.#pattern ? [...block.text.matchAll(this.#pattern)] : [];
  }

  #paint(node) {
    const block = this.#blocks.get(node);
    const current = node === this.#current?.node ? this.#current.index : null;
    node.classList.toggle("selected", current !== null);
    if (this.#visible.has(node) || current !== null) node.replaceChildren(painted(block, this.#matchesIn(block), current));
    else node.textContent = block.text;
  }
}

/** Return the block's text, split wherever its style changes or a match starts or ends. */
export function painted({ text, styles }, all = [], current = null) {
  const first = Math.max((current ?? 0) - MARKS_MAX / 2, 0);
  const matches = all.slice(first, first + MARKS_MAX);
  const endOf = (match) => match.index + match[0].length;
  const edges = new Set([...styles.map(([offset]) => offset), ...matches.flatMap((match) => [match.index, endOf(match)]), text.length]);
  const fragment = document.createDocumentFragment();
  let [start, style, match] = [0, -1, 0];
  for (const end of [...edges].sort((one, other) => one - other)) {
    while (styles[style + 1]?.[0] <= start) style += 1;
    while (match < matches.length && endOf(matches[match]) <= start) match += 1;
    let part = text.slice(start, end);
    if (matches[match]?.index <= start) part = element("mark", { class: first + match === current && "current" }, part);
    if (end > start) fragment.append(styles[style]?.[1] ? element("span", { class: styles[style][1] }, part) : part);
    start = end;
  }
  return fragment;
}
