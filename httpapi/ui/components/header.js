// The header: the current page, the menu, who is signed in, and the time zone switch.

import { element } from "../lib/dom.js";
import { now } from "../lib/clock.js";
import { request } from "../lib/api.js";
import { defaultTeam, hasSession, identity, ownTeams } from "../lib/identity.js";
import { browserZone, displayZone, isZone, offsetText, setDisplayZone, zoneNames } from "../lib/timezone.js";
import { forgetCredentials, selectTeam, token } from "../lib/token.js";
import { withoutPrefix } from "../lib/urls.js";
import { toast } from "./dialogs.js";

const menu = document.getElementById("menu");
const zoneButton = document.getElementById("zone");
const teamSelect = document.getElementById("own-team");
const signOutButton = document.getElementById("sign-out");

/** Update the header for the page with this route name. `mayOpen(path)` says which links to offer. */
export function updateHeader(pageName, mayOpen) {
  menu.open = false;
  for (const link of document.querySelectorAll(".bar [data-page]")) {
    link.ariaCurrent = link.dataset.page === pageName ? "page" : null;
    link.hidden = !mayOpen(withoutPrefix(link.pathname));
  }
  const zone = displayZone();
  zoneButton.replaceChildren(element("span", {}, "Times in "), zone);
  zoneButton.ariaLabel = `Times in ${zone}`;
  zoneButton.title = `All times are in ${zone} (UTC${offsetText(now())}). Click to change.`;
  const user = identity();
  const [teams, team] = [ownTeams(), defaultTeam()];
  signOutButton.hidden = token() === null && !hasSession();
  const who = () => [
    element("strong", {}, user.name.replace(/^sso:/, "")),
    ` ${user.roles?.[team] ?? user.role}${team && teams.length < 2 ? `, team ${team}` : ""}`,
  ];
  for (const place of document.querySelectorAll(".bar .who")) place.replaceChildren(...(user && !signOutButton.hidden ? who() : []));
  teamSelect.hidden = teams.length < 2;
  teamSelect.replaceChildren(...teams.map((name) => new Option(name, name, false, name === team)));
}

async function signOut() {
  try {
    if (hasSession()) await request("POST", "/v1/logout", { prompt: false });
  } catch (problem) {
    if (problem.status !== 401) return toast(`You are still signed in. ${problem.message}`, "bad");
  }
  forgetCredentials();
}

function chooseZone() {
  const input = element("input", { id: "zone-name", list: "zone-names", placeholder: "America/New_York", autocomplete: "off" });
  const problem = element("div", { role: "alert" });
  const choose = (zone) => {
    dialog.close();
    setDisplayZone(zone);
  };
  const button = (label, click) => element("button", { type: "button", on: { click } }, label);
  const submit = (event) => {
    event.preventDefault();
    const typed = input.value.trim().replaceAll(" ", "_");
    const zone = zoneNames().find((name) => `/${name}`.toLowerCase().endsWith(`/${typed.toLowerCase()}`)) ?? typed;
    if (isZone(zone)) choose(zone);
    else problem.replaceChildren(element("p", { class: "field-error" }, "Unknown time zone. Enter an IANA name, such as Europe/Berlin."));
  };
  const form = element(
    "form",
    { on: { submit } },
    element("h2", { id: "zone-title" }, "Time zone"),
    element("p", {}, `All times are shown in ${displayZone()} (UTC${offsetText(now())}). This does not change when jobs run.`),
    element("div", { class: "actions" }, button(`Browser (${browserZone()})`, () => choose(null)), button("UTC", () => choose("UTC"))),
    element("label", { for: input.id }, "Another time zone"),
    input,
    element("datalist", { id: "zone-names" }, zoneNames().map((value) => element("option", { value }))),
    problem,
    element(
      "div",
      { class: "actions" },
      element("button", { type: "submit", class: "primary" }, "Use time zone"),
      button("Go back", () => dialog.close()),
    ),
  );
  const dialog = element("dialog", { "aria-labelledby": "zone-title", on: { close: () => dialog.remove() } }, form);
  document.body.append(dialog);
  dialog.showModal();
}

zoneButton.addEventListener("click", chooseZone);
teamSelect.addEventListener("change", () => {
  selectTeam(teamSelect.value);
  location.assign(location.pathname); // Filters and cursors belong to the previous team.
});
signOutButton.addEventListener("click", signOut);
for (const type of ["click", "focusin"]) {
  document.addEventListener(type, (event) => {
    if (!menu.contains(event.target)) menu.open = false;
  });
}
menu.addEventListener("keydown", (event) => {
  if (event.key !== "Escape") return;
  menu.open = false;
  menu.querySelector("summary").focus();
});
