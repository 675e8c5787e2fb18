// The Tokens page: list, create and revoke API tokens.

import { element } from "../lib/dom.js";
import { Problem, write } from "../lib/api.js";
import { now } from "../lib/clock.js";
import { timeElement } from "../lib/format.js";
import { defaultTeam, identity, may } from "../lib/identity.js";
import { forgetCredentials } from "../lib/token.js";
import { badge } from "../components/states.js";
import { closeButton, confirmDelete, showDialog, showForm } from "./resource_dialogs.js";
import { actionsColumn, button, link, showList, soft, teamFilter } from "./resource_list.js";

const OVERRIDES = {
  name: { wide: true },
  role: { wide: true, options: ["viewer", "operator", "editor", "admin", "worker"].map((role) => [role, role]) },
  team: { hint: "The only team that the token can access. Leave empty for all teams." },
  expires_at: { kind: "time", hint: "Without this time or a lifetime, the token never expires." },
  tags: { wide: true },
};
const NOT_REQUIRED = "This cluster does not require tokens, and creating one does not change that. To require them, use --auth tokens.";
const LOST = "The token may have been created, but its value was lost. If it is in the list, revoke it and create another.";

export function showTokens(page) {
  const reload = showList(page, {
    title: "Tokens",
    intro: identity()?.caller_id === "anonymous" ? NOT_REQUIRED : "A token's value is shown only once, when it is created.",
    path: "/v1/tokens",
    searchText: (token) => `${token.name} ${token.token_id} ${token.role} ${token.owner ?? ""}`,
    filters: teamFilter(),
    columns: [
      { title: "Name", class: "column-name", cell: nameCell },
      { title: "Role", cell: (token) => [token.person ? Object.values(token.roles).join(", ") : token.role, Object.entries(token.tags).map((tag) => soft(tag.join("=")))] },
      { title: "Team", cell: (token) => (token.person ? Object.keys(token.roles).join(", ").replace("*", "all teams") : (token.team ?? soft("all teams"))) },
      { title: "Created", class: "column-time", cell: (token) => timeElement(token.created_at) },
      { title: "Expires", class: "column-time", cell: expiryCell },
      { title: "Show", class: "column-links", cell: (token) => link("/ui/audit", { caller: token.person ?? token.token_id }, "Changes") },
      actionsColumn((token) => token.name, { Revoke: revoke }),
    ],
    create: may("admin") && button("New token", create, { class: "primary" }),
    none: ["No tokens yet.", "Create one for each person, program and group of cluster workers."],
  });

  function create() {
    const team = defaultTeam();
    return showForm(page, {
      title: "New token",
      verb: "Create token",
      schema: "TokenRequest",
      omitted: team ? ["team"] : [],
      overrides: OVERRIDES,
      async save(body) {
        try {
          showOnce(page, await write("POST", "/v1/tokens", { team, ...body }));
        } catch (problem) {
          throw problem.outcome === "indefinite" ? new Problem({ detail: `${problem.message} ${LOST}` }) : problem;
        } finally {
          reload();
        }
      },
    });
  }

  function revoke(token) {
    const warning = "You are signed in with this token. You will be signed out, and need another token to sign in again.";
    confirmDelete({
      title: `Revoke ${token.name}?`,
      message: [isOwn(token) && element("strong", { class: "notice below" }, warning), "Every client that uses it loses access."],
      verb: isOwn(token) ? "Revoke and sign out" : "Revoke token",
      done: `Revoked ${token.name}.`,
      path: `/v1/tokens/${encodeURIComponent(token.token_id)}`,
    }).then((isRevoked) => (isRevoked && isOwn(token) ? forgetCredentials() : reload()));
  }
}

function isOwn(token) {
  return identity()?.caller_id === token.token_id;
}

function nameCell(token) {
  return [element("span", {}, element("strong", {}, token.name), isOwn(token) && [" ", element("span", { class: "chip" }, "yours")]), soft(token.token_id), !token.person && token.owner && soft(`owned by ${token.owner}`)];
}

function expiryCell({ expires_at: at }) {
  return [timeElement(at, { missing: "never" }), at !== null && Date.parse(at) <= now() && badge("failed", "expired")];
}

function showOnce(page, created) {
  const value = element("textarea", { readonly: true, rows: 3, spellcheck: "false", "aria-label": "Token" }, created.token);
  const status = element("span", { role: "status", class: "soft" });
  const copy = async () => {
    value.select();
    // navigator.clipboard is available only on HTTPS and localhost.
    const isCopied = await (navigator.clipboard?.writeText(created.token).then(() => true, () => false) ?? document.execCommand("copy"));
    status.textContent = isCopied ? "Copied." : "The browser denied access to the clipboard. Copy the selected text.";
  };
  showDialog(
    page,
    `Created ${created.name}`,
    element("p", { class: "notice" }, "Copy the token now. It is not stored, and cannot be shown again."),
    value,
    element("div", { class: "actions" }, button("Copy", copy, { class: "primary", autofocus: true }), closeButton("Done"), status),
  );
}
