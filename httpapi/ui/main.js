// Entry point: client-side navigation and keyboard shortcuts.

import { element } from "./lib/dom.js";
import { refreshBanners } from "./components/cluster_banner.js";
import { routeOf } from "./routes.js";
import { updateHeader } from "./components/header.js";
import { toast } from "./components/dialogs.js";
import { everySecond } from "./lib/clock.js";
import { watchConnection } from "./lib/connection.js";
import { refreshTickingTimes } from "./lib/format.js";
import { loadIdentity, mayInAnyTeam, workInTeam } from "./lib/identity.js";
import { takeSignInNotice } from "./lib/token.js";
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
  updateHeader(route?.name, mayOpen);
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
    /** A page that has unsaved input sets this. It is then not reloaded when the time zone changes, nor left by a shortcut. */
    onZoneChange: null,
  };
  scrollTo(0, 0);
  if (route === null) {
    page.title("Page not found");
    page.show(heading, empty("This page does not exist.", element("a", { href: "/ui" }, "Go to the overview")));
  } else if (mayInAnyTeam(route.role)) {
    route.show(page);
  } else {
    page.title("Permission denied");
    page.show(heading, empty(`This page requires the role ${route.role}.`, element("a", { href: "/ui" }, "Go to the overview")));
  }
  everySecond(refreshTickingTimes, page.signal);
  refreshBanners();
  if (focus && !main.contains(document.activeElement)) heading.focus({ preventScroll: true });
}

function mayOpen(path) {
  return mayInAnyTeam(routeOf(path).role);
}

/** Follow a link within the page without a history entry, because every step in the history draws the page anew. */
function jumpTo(hash) {
  const target = document.getElementById(hash.slice(1));
  target?.scrollIntoView({ block: "nearest" });
  target?.focus();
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
  if (!link.pathname.startsWith(withPrefix("/ui"))) return;
  event.preventDefault();
  if (link.hash && link.pathname === location.pathname) jumpTo(link.hash);
  else go(link.href);
});

document.addEventListener("keydown", (event) => {
  if (event.key !== "/" || event.ctrlKey || event.metaKey || event.altKey) return;
  if (event.target.closest?.("input, textarea, select, dialog, [contenteditable]") || page.onZoneChange) return;
  event.preventDefault();
  if (withoutPrefix(location.pathname) !== "/ui/jobs") go("/ui/jobs");
  document.querySelector("input[type=search]").select();
});

addEventListener("popstate", () => showPage({ focus: true }));
document.addEventListener("zone-changed", () => {
  updateHeader(page.name, mayOpen);
  if (page.onZoneChange) page.onZoneChange();
  else showPage({ focus: false });
});
document.addEventListener("signed-in", () => updateHeader(page.name, mayOpen));
await loadIdentity();
showPage({ focus: false });
watchConnection();
const signInNotice = takeSignInNotice();
if (signInNotice) toast(signInNotice, "warn");
