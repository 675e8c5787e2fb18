// Generic page checks. Each check returns a list of violations.

function seen(node) {
  return node.checkVisibility({ checkVisibilityCSS: true, checkOpacity: true });
}

function named(node) {
  return node.outerHTML.slice(0, 160);
}

/** Find elements that extend beyond the viewport. */
function overflow() {
  const screenWidth = document.documentElement.clientWidth;
  const wrong = [];
  if (document.documentElement.scrollWidth > screenWidth) wrong.push(`the page is ${document.documentElement.scrollWidth} px wide, the screen ${screenWidth}`);
  for (const node of document.querySelectorAll("body *")) {
    if (node.closest("svg, .sr-only, .skip, thead, datalist, select") || !seen(node) || isClipped(node)) continue;
    const { left, right, width } = node.getBoundingClientRect();
    if (width > 0 && (right > screenWidth + 0.5 || left < -0.5)) wrong.push(`${Math.round(left)}…${Math.round(right)} of ${screenWidth}: ${named(node)}`);
  }
  return wrong;
}

/** Return true if an ancestor clips or scrolls the element horizontally. */
function isClipped(node) {
  for (let place = node.parentElement; place; place = place.parentElement) if (getComputedStyle(place).overflowX !== "visible") return true;
  return false;
}

/** Find table cells whose content overflows into a neighbour. */
function overlap() {
  const wrong = [];
  for (const row of document.querySelectorAll("tbody tr")) {
    for (const cell of row.children) {
      const content = cell.querySelector(".cell");
      if (!content || !seen(content)) continue;
      const [outer, inner] = [cell.getBoundingClientRect(), content.getBoundingClientRect()];
      if (inner.left < outer.left - 0.5 || inner.right > outer.right + 0.5) wrong.push(`overflows its cell: ${named(cell)}`);
    }
  }
  return wrong;
}

function colour(text) {
  const numbers = (text.match(/[\d.]+/g) ?? []).map(Number);
  return { rgb: numbers.slice(0, 3), alpha: numbers.length > 3 ? numbers[3] : 1 };
}

function behind(node) {
  const layers = [];
  for (let place = node; place; place = place.parentElement) {
    const layer = colour(getComputedStyle(place).backgroundColor);
    if (layer.alpha > 0) layers.push(layer);
    if (layer.alpha === 1) break;
  }
  return layers.reverse().reduce((under, { rgb, alpha }) => under.map((value, index) => value * (1 - alpha) + rgb[index] * alpha), [255, 255, 255]);
}

function luminance(rgb) {
  const [red, green, blue] = rgb.map((value) => (value / 255 <= 0.04045 ? value / 255 / 12.92 : ((value / 255 + 0.055) / 1.055) ** 2.4));
  return 0.2126 * red + 0.7152 * green + 0.0722 * blue;
}

/** Find text with a contrast below 4.5:1 (WCAG 1.4.3, applied to large text as well). */
function contrast() {
  for (const animation of document.getAnimations()) if (animation instanceof CSSTransition) animation.finish();
  const wrong = [];
  const walker = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
  const texts = [...document.querySelectorAll("input, textarea, select")];
  while (walker.nextNode()) walker.currentNode.textContent.trim() && texts.push(walker.currentNode.parentElement);
  for (const node of new Set(texts)) {
    if (!seen(node) || node.closest("svg, .sr-only, .skip, option, noscript, [aria-disabled=true]")) continue;
    const { rgb } = colour(getComputedStyle(node).color);
    const [light, dark] = [luminance(rgb), luminance(behind(node))].sort((a, b) => b - a);
    const ratio = (light + 0.05) / (dark + 0.05);
    if (ratio < 4.5) wrong.push(`${ratio.toFixed(2)}:1 ${named(node)}`);
  }
  return wrong;
}

function nameOf(node) {
  const by = node.getAttribute("aria-labelledby");
  const referred = by ? by.split(" ").map((id) => document.getElementById(id)?.textContent ?? "").join(" ") : "";
  const labels = [...(node.labels ?? [])].map((label) => label.textContent).join(" ");
  return (node.getAttribute("aria-label") || referred || labels || node.textContent || node.getAttribute("alt") || "").trim();
}

/** Check accessible names, landmarks, heading order, table headers and ARIA references. */
function accessibility() {
  const wrong = [];
  const all = (selector) => [...document.querySelectorAll(selector)].filter((node) => seen(node) || node.classList.contains("sr-only"));
  const expect = (isGood, words, node = null) => isGood || wrong.push(node ? `${words}: ${named(node)}` : words);
  expect(document.documentElement.lang, "the page has no language");
  expect(document.title.includes("·"), `the title does not name the page: ${document.title}`);
  for (const landmark of ["main", "header", "nav[aria-label]", "h1"]) expect(all(landmark).length === 1, `not exactly one ${landmark}`);
  expect(all("nav [aria-current=page]").length <= 1, "more than one current page");
  for (const node of all("input, select, textarea, button, a[href], dialog, [role=img], [role=log], table, section")) expect(nameOf(node), "has no name", node);
  for (const node of all("input, select, textarea")) expect(node.labels?.length || node.ariaLabel, "has no label", node);
  for (const node of all("img")) expect(node.hasAttribute("alt"), "has no alt", node);
  for (const node of all("svg")) expect(node.getAttribute("aria-hidden") === "true" || node.getAttribute("role") === "img", "is neither hidden nor an image", node);
  for (const node of document.querySelectorAll("thead th")) expect(node.scope === "col" && nameOf(node), "is not a column header", node);
  for (const node of all("tbody tr")) expect(node.querySelector("th[scope=row]") && node.getAttribute("role") === "row", "has no header", node);
  for (const node of document.querySelectorAll("[tabindex]")) expect(node.tabIndex <= 0, "has a positive tabindex", node);
  const ids = [...document.querySelectorAll("[id]")].map((node) => node.id);
  expect(new Set(ids).size === ids.length, "duplicate IDs");
  for (const name of ["aria-describedby", "aria-labelledby", "for", "list"]) {
    for (const node of document.querySelectorAll(`[${name}]`)) for (const id of node.getAttribute(name).split(" ")) expect(document.getElementById(id), `${name} refers to a missing element`, node);
  }
  const levels = all("h1, h2, h3, h4").map((node) => Number(node.tagName[1]));
  levels.forEach((level, index) => expect(index === 0 ? level === 1 : level <= levels[index - 1] + 1, `a heading skips a level: ${levels}`));
  expect(document.querySelector("[aria-live=polite]"), "the page has no live region");
  return wrong;
}

/** Find touch targets smaller than 24 px (WCAG 2.5.8). Inline links are exempt. */
function targets() {
  return [...document.querySelectorAll("button, input, select, .button")]
    .filter(seen)
    .filter((node) => {
      const { width, height } = (node.closest("label") ?? node).getBoundingClientRect();
      return width < 24 || height < 24;
    })
    .map(named);
}

/** Find animated elements. */
function motion() {
  return document.getAnimations().map((animation) => named(animation.effect.target));
}
