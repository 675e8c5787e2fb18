// Entry point: client-side navigation and keyboard shortcuts.

import { element } from "./lib/dom.js";
import { refreshBanners } from "./components/cluster_banner.js";
import { routeOf } from "./routes.js";
import { updateHeader } from "./components/header.js";
import { identity, loadIdentity, workInTeam } from "./lib/identity.js";
import { withPrefix, withoutPrefix } from "./lib/urls.js";
import { empty } from "./components/view.js";

const main = document.getElementById("main");
let pageController = new AbortController();
let page = null;

/** Show the page for the current URL. The previous page's signal is aborted, which stops its work. */
function showPage({ focus }) {
  pageController.abort();
  pageController = new AbortController();
  const route = routeOf(withoutPrefix(location.pathname));
  workInTeam(new URLSearchParams(location.search).get("team"));
  updateHeader(route?.name);
  const heading = element("h1", { tabindex: "-1", "data-key": "heading" });
  page = {
    name: route?.name,
    id: route?.id ?? null,
    query: new URLSearchParams(location.search),
    signal: pageController.signal,
    heading,
    /** Set the heading and the browser tab's title. */
    title(text) {
      heading.textContent = text;
      document.title = `${text} · Horae`;
    },
    show: (...content) => main.replaceChildren(...content.flat().filter(Boolean)),
    go,
    /** A page that has unsaved input sets this, and is then not reloaded when the time zone changes. */
    onZoneChange: null,
  };
  scrollTo(0, 0);
  if (route === null) {
    page.title("Page not found");
    page.show(heading, empty("This page does not exist.", element("a", { href: "/ui" }, "Go to the overview")));
  } else {
    route.show(page);
  }
  refreshBanners();
  if (focus && !main.contains(document.activeElement)) heading.focus({ preventScroll: true });
}

/** Navigate to a dashboard URL. */
function go(url, { replace = false } = {}) {
  history[replace ? "replaceState" : "pushState"](null, "", withPrefix(url));
  showPage({ focus: true });
}

document.addEventListener("click", (event) => {
  const link = event.target.closest?.("a[href]");
  const plain = event.button === 0 && !event.metaKey && !event.ctrlKey && !event.shiftKey && !event.altKey;
  if (!link || !plain || event.defaultPrevented || link.origin !== location.origin || link.hasAttribute("download")) return;
  if (link.hash && link.pathname === location.pathname) return;
  if (!link.pathname.startsWith(withPrefix("/ui"))) return;
  event.preventDefault();
  go(link.href);
});

document.addEventListener("keydown", (event) => {
  if (event.key !== "/" || event.ctrlKey || event.metaKey || event.altKey) return;
  if (event.target.closest?.("input, textarea, select, dialog, [contenteditable]")) return;
  event.preventDefault();
  if (withoutPrefix(location.pathname) !== "/ui/jobs") go("/ui/jobs");
  document.querySelector("input[type=search]").select();
});

addEventListener("popstate", () => showPage({ focus: true }));
document.addEventListener("zone-changed", () => {
  updateHeader(page.name);
  if (page.onZoneChange) page.onZoneChange();
  else showPage({ focus: false });
});
document.addEventListener("signed-in", async () => {
  const wasUnknown = identity() === null;
  await loadIdentity();
  // If a token expired and was replaced, keep the page: the user may be saving a form.
  if (wasUnknown) showPage({ focus: true });
  else updateHeader(page.name);
});
await loadIdentity();
showPage({ focus: false });
