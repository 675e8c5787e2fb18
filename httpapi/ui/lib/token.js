// The user's API token: requested when the API needs one, stored for this tab only, and sent with every request.

import { element } from "./dom.js";

const KEY = "horae-token";
let pendingPrompt = null;
let declinedAt = -Infinity;

export function token() {
  return sessionStorage.getItem(KEY);
}

export function authorization() {
  const stored = token();
  return stored === null ? {} : { Authorization: `Bearer ${stored}` };
}

export function signOut() {
  sessionStorage.removeItem(KEY);
  location.reload();
}

/** Prompt for a token, once for all waiting requests. `rejected` is the token that the API rejected.
 * A request sent (`sentAt`, from performance.now) before the user cancelled a prompt does not prompt again.
 * Resolves to true if a new token is available. */
export function promptForToken(rejected, sentAt) {
  if (token() !== rejected) return Promise.resolve(true);
  if (sentAt < declinedAt) return Promise.resolve(false);
  pendingPrompt ??= showDialog(rejected !== null).finally(() => {
    pendingPrompt = null;
    if (token() !== rejected) document.dispatchEvent(new Event("signed-in"));
  });
  return pendingPrompt;
}

function showDialog(wasRejected) {
  const input = element("input", { type: "password", id: "token", autocomplete: "off", required: true, spellcheck: "false" });
  const form = element(
    "form",
    { method: "dialog" },
    element("h2", { id: "token-title" }, "Authentication required"),
    element("p", {}, "This cluster requires an API token. You can create one with ", element("code", {}, "horae token create"), "."),
    wasRejected ? element("p", { class: "field-error", role: "alert" }, "The token is invalid or has expired.") : null,
    element("label", { for: "token" }, "API token"),
    input,
    element("p", { class: "hint" }, "The token is stored in this tab until you close it."),
    element(
      "div",
      { class: "actions" },
      element("button", { type: "submit", class: "primary", value: "use" }, "Sign in"),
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
  return new Promise((resolve) => {
    dialog.addEventListener("close", () => {
      dialog.remove();
      if (dialog.returnValue) sessionStorage.setItem(KEY, dialog.returnValue);
      else declinedAt = performance.now();
      resolve(Boolean(dialog.returnValue));
    });
  });
}
