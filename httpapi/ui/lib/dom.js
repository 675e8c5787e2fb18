// DOM construction. Strings always become text nodes; the dashboard never parses markup.

import { withPrefix } from "./urls.js";

const SVG = "http://www.w3.org/2000/svg";

/** Create an HTML element, for example element("a", {href: "/ui", on: {click: f}}, "text", child). */
export function element(tag, attributes = {}, ...children) {
  return populate(document.createElement(tag), attributes, children);
}

export function svg(tag, attributes = {}, ...children) {
  return populate(document.createElementNS(SVG, tag), attributes, children);
}

function populate(node, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (name === "on") {
      for (const [event, handler] of Object.entries(value)) node.addEventListener(event, handler);
    } else if (value === true) {
      node.setAttribute(name, "");
    } else if (value !== false && value !== null && value !== undefined) {
      node.setAttribute(name, name === "href" ? withPrefix(value) : String(value));
    }
  }
  node.append(...children.flat(Infinity).filter((child) => child !== null && child !== undefined && child !== false));
  return node;
}

/** Call `draw`, then restore the keyboard focus to the element with the same data-key, and the text selection. */
export function keepFocus(container, draw) {
  const key = container.contains(document.activeElement) ? document.activeElement.dataset.key : undefined;
  keepSelection(container, draw);
  if (key === undefined) return;
  const replacement = [...container.querySelectorAll("[data-key]")].find((node) => node.dataset.key === key);
  replacement?.focus({ preventScroll: true });
}

/** Call `draw`. If that clears the selection, select the nearest occurrence of the same text, so that the user can still copy it. */
function keepSelection(container, draw) {
  const selection = getSelection();
  const range = selection.rangeCount > 0 ? selection.getRangeAt(0) : null;
  if (range === null || range.collapsed || !container.contains(range.commonAncestorContainer)) return draw();
  const before = new Range();
  before.setStart(container, 0);
  before.setEnd(range.startContainer, range.startOffset);
  const [text, offset] = [String(range), String(before).length];
  draw();
  if (text === "" || String(range) === text) return;
  const starts = [container.textContent.lastIndexOf(text, offset), container.textContent.indexOf(text, offset)];
  const [start] = starts.filter((index) => index >= 0).sort((a, b) => Math.abs(a - offset) - Math.abs(b - offset));
  if (start === undefined) return;
  const [lastNode, lastIndex] = characterAt(container, start + text.length - 1);
  selection.setBaseAndExtent(...characterAt(container, start), lastNode, lastIndex + 1);
}

/** Return [text node, offset in it] of a character of the container's text. */
function characterAt(container, offset) {
  const walker = document.createTreeWalker(container, NodeFilter.SHOW_TEXT);
  let rest = offset;
  while (rest >= walker.nextNode().length) rest -= walker.currentNode.length;
  return [walker.currentNode, rest];
}

/** Replace the children of `container` that look different, so that a refresh keeps the focus and the text selection. */
export function redraw(container, children) {
  const nodes = children.filter(Boolean);
  const old = [...container.children];
  const isAligned = nodes.length === old.length && nodes.every((node, index) => node === old[index] || !old.includes(node));
  keepFocus(container, () => {
    if (!isAligned) container.replaceChildren(...nodes);
    else nodes.forEach((node, index) => node.isEqualNode(old[index]) || old[index].replaceWith(node));
  });
}

let counter = 0;

/** Return a unique element ID. */
export function uniqueId(prefix) {
  counter += 1;
  return `${prefix}-${counter}`;
}
