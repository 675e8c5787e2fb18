// The user's credentials, requested when the API needs them: an API token, which is stored for this tab only, or the
// session cookie of single sign-on, which all tabs share and no script can read.

import { element } from "./dom.js";
import { withPrefix, withoutPrefix } from "./urls.js";

const KEY = "horae-token";
const TEAM_KEY = "horae-team";
const NOTICE_KEY = "horae-notice";
const tabs = new BroadcastChannel(`horae-session${withPrefix("/")}`);
const departure = new AbortController();
/** The token of this page. One of another identity goes only to the storage, so that no request of this page can use it. */
let current = sessionStorage.getItem(KEY);
let compareIdentity = async () => "same";
let hadSession = false;
let pendingPrompt = null;
let declinedAt = -Infinity;

/** Aborts when the page is about to be replaced because another identity has signed in. */
export const leaving = departure.signal;

export function token() {
  return current;
}

/** Set the test of new credentials. `test(candidate)` gets a token, or null for the session cookie. It resolves to "same",
 * "other", or "first" if the page had no identity. */
export function checkIdentityWith(test) {
  compareIdentity = test;
}

/** Return the message that the previous page has left for this one, once. */
export function takeSignInNotice() {
  const notice = sessionStorage.getItem(NOTICE_KEY);
  sessionStorage.removeItem(NOTICE_KEY);
  return notice;
}

/** Go on with new credentials of the same identity. For another, load a fresh page and never resolve. */
async function signInWith(candidate) {
  const identity = await compareIdentity(candidate);
  if (candidate === null) sessionStorage.removeItem(KEY);
  else sessionStorage.setItem(KEY, candidate);
  if (identity === "same") {
    current = candidate;
    document.dispatchEvent(new Event("signed-in"));
    return true;
  }
  departure.abort();
  if (identity === "other") {
    sessionStorage.setItem(NOTICE_KEY, "You signed in as someone else, so what you had not yet saved was discarded.");
    history.replaceState(null, "", location.pathname); // Filters and cursors belong to the previous identity.
  }
  location.reload();
  return new Promise(() => {});
}

/** Return the team that a person with several teams is working in. A new tab starts with the last one chosen. */
export function selectedTeam() {
  return sessionStorage.getItem(TEAM_KEY) ?? localStorage.getItem(TEAM_KEY);
}

export function selectTeam(team) {
  for (const storage of [sessionStorage, localStorage]) storage.setItem(TEAM_KEY, team);
}

export function authorization(bearer = token()) {
  return { ...(bearer && { Authorization: `Bearer ${bearer}` }), ...(selectedTeam() && { "Horae-Team": selectedTeam() }) };
}

/** Tell the other tabs that this browser has a session, so that they stop asking for one. */
export function announceSession() {
  hadSession = true;
  tabs.postMessage("signed-in");
}

/** Forget the token, or clear every tab of a session that has ended. */
export function forgetCredentials() {
  if (token() === null) tabs.postMessage("signed-out");
  sessionStorage.removeItem(KEY);
  location.reload();
}

tabs.addEventListener("message", ({ data }) => {
  if (token() !== null) return;
  if (data === "signed-out") location.reload();
  else if (hadSession && pendingPrompt === null) signInWith(null); // The shared cookie may now be another person's.
});

/** Prompt for a token, once for all waiting requests. `rejected` is the token that the API rejected.
 * A request sent (`sentAt`, from performance.now) before the user cancelled a prompt does not prompt again.
 * Resolves to true if new credentials are available. */
export function promptForToken(rejected, sentAt) {
  if (token() !== rejected) return Promise.resolve(true);
  if (sentAt < declinedAt) return Promise.resolve(false);
  pendingPrompt ??= showDialog(rejected !== null).then(async (candidate) => {
    const isSignedIn = candidate !== undefined && (await signInWith(candidate));
    pendingPrompt = null;
    return isSignedIn;
  });
  return pendingPrompt;
}

function dropToken() {
  current = null;
  sessionStorage.removeItem(KEY);
}

/** Return the link that starts single sign-on, or null if the node has none. */
async function loginLink() {
  const { url } = await fetch(withPrefix("/v1/login")).then((response) => response.json()).catch(() => ({}));
  if (!url) return null;
  const link = element("a", { class: "button primary", on: { click: dropToken } }, "Sign in with SSO");
  link.href = `${url}?${new URLSearchParams({ next: withoutPrefix(location.pathname) + location.search })}`;
  if (hadSession) link.target = "_blank"; // This tab may have unsaved input.
  return link;
}

/** Resolves to a token, to null if another tab has started a session, or to undefined if the user declines. */
async function showDialog(wasRejected) {
  const link = await loginLink();
  const intro = link ? "Or use an API token." : "This cluster requires an API token.";
  const input = element("input", { type: "password", id: "token", autocomplete: "off", required: true, spellcheck: "false" });
  const form = element(
    "form",
    { method: "dialog" },
    element("h2", { id: "token-title" }, "Authentication required"),
    hadSession ? element("p", {}, "Your session has ended.") : null,
    link && element("p", {}, link),
    element("p", {}, intro, " You can create one with ", element("code", {}, "horae token create"), "."),
    wasRejected ? element("p", { class: "field-error", role: "alert" }, "The token is invalid or has expired.") : null,
    element("label", { for: "token" }, "API token"),
    input,
    element("p", { class: "hint" }, "The token is stored in this tab until you close it."),
    element(
      "div",
      { class: "actions" },
      element("button", { type: "submit", class: link ? "" : "primary", value: "use" }, "Sign in"),
      element("button", { type: "button", on: { click: () => dialog.close("") } }, "Cancel"),
    ),
  );
  const dialog = element("dialog", { "aria-labelledby": "token-title" }, form);
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    dialog.close(input.value.trim());
  });
  document.body.append(dialog);
  dialog.showModal();
  let hasSession = false;
  const onMessage = ({ data }) => {
    hasSession = data === "signed-in" && token() === null;
    if (hasSession) dialog.close("");
  };
  tabs.addEventListener("message", onMessage);
  await new Promise((resolve) => dialog.addEventListener("close", resolve));
  tabs.removeEventListener("message", onMessage);
  dialog.remove();
  if (dialog.returnValue || hasSession) return dialog.returnValue || null;
  declinedAt = performance.now();
  return undefined;
}
