// Confirmation dialogs and toast messages.

import { element, uniqueId } from "../lib/dom.js";
import { errorNotice, errorText } from "./problems.js";

const TOAST_MS = 7000;

/** Ask for confirmation, then call `act`. If `act` throws, the dialog stays open and shows the error.
 * `reason` labels an optional text input whose value is passed to `act`. `fields` are further elements of the form.
 * Resolves to the result of `act`, or undefined if the user declines. */
export function confirmAction({ title, message, verb, danger = false, reason = null, fields = [], act }) {
  const id = uniqueId("dialog");
  const input = reason ? element("input", { id: `${id}-reason`, type: "text", maxlength: 500, autocomplete: "off" }) : null;
  const problem = element("div", { role: "alert" });
  const submit = element("button", { type: "submit", class: danger ? "danger" : "primary" }, verb);
  const form = element(
    "form",
    { method: "dialog" },
    element("h2", { id }, title),
    element("p", {}, message),
    input ? element("label", { for: input.id }, reason) : null,
    input,
    fields,
    problem,
    element("div", { class: "actions" }, submit, element("button", { type: "button", on: { click: () => dialog.close() } }, "Go back")),
  );
  const dialog = element("dialog", { "aria-labelledby": id }, form);
  let result;
  let work = null;
  const attempt = async () => {
    problem.replaceChildren();
    try {
      result = await act(input?.value.trim() || null);
      dialog.close();
    } catch (error) {
      if (dialog.open) problem.replaceChildren(errorNotice(error));
      else toastFailure(error);
    }
  };
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    busy(submit, () => (work = attempt()));
  });
  document.body.append(dialog);
  dialog.showModal();
  return new Promise((resolve) => {
    dialog.addEventListener("close", async () => {
      dialog.remove();
      await work; // Closing the dialog does not take back a request that was sent.
      resolve(result);
    });
  });
}

/** Run `act` with the button marked as busy, and ignore further clicks meanwhile. */
export async function busy(button, act) {
  if (button.getAttribute("aria-busy") === "true") return undefined;
  button.setAttribute("aria-busy", "true");
  button.setAttribute("aria-disabled", "true");
  try {
    return await act();
  } finally {
    button.removeAttribute("aria-busy");
    button.removeAttribute("aria-disabled");
  }
}

/** Show a message. One with the tone "bad" stays until the user closes it, and any other for a few seconds. */
export function toast(message, tone = "good") {
  const remove = () => note.remove();
  const close = tone === "bad" && element("button", { type: "button", class: "small", "aria-label": "Close the message", on: { click: remove } }, "Close");
  const note = element("div", { class: `toast tone-${tone}` }, message, close);
  const toasts = document.getElementById("toasts");
  for (const earlier of toasts.querySelectorAll(".tone-bad")) if (earlier.isEqualNode(note)) earlier.remove();
  toasts.append(note);
  if (!close) setTimeout(remove, TOAST_MS);
  return note;
}

/** Report a failed action that has no open dialog or form to show it in. */
export function toastFailure(problem) {
  const note = toast(errorText(problem), "bad");
  // Its advice to retry would now cause a second action.
  if (problem.outcome === "indefinite") document.addEventListener("write-confirmed", () => note.remove(), { once: true });
}

/** Run `act` when the button is clicked, and show any error in a toast. Returns the button. */
export function withAction(button, act) {
  button.addEventListener("click", async () => {
    try {
      await busy(button, act);
    } catch (error) {
      toastFailure(error);
    }
  });
  return button;
}

// The first click of a double click may open a dialog or redraw a row. The second would then press another button.
document.addEventListener(
  "click",
  (event) => {
    if (event.detail < 2 || !event.target.closest?.("button")) return;
    event.preventDefault();
    event.stopPropagation();
  },
  { capture: true },
);
