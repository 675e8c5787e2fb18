// Who is signed in, and what their role permits. This only hides controls: the API checks every request.

import { announceSession, authorization, checkIdentityWith, selectTeam, selectedTeam, token } from "./token.js";
import { withPrefix } from "./urls.js";

const ROLES = ["viewer", "operator", "editor", "admin"];
const FIRST_TIMEOUT_MS = 2000; // The first page waits for this request.
const CHECK_TIMEOUT_MS = 10000;
let known = null;

/** Return the response of GET /v1/whoami, or null while it is unknown. */
export function identity() {
  return known;
}

/** Return whether the user signed in through single sign-on. */
export function hasSession() {
  return token() === null && Boolean(known?.caller_id.startsWith("sso:"));
}

/** Return the teams in which single sign-on gave the user a role of their own. */
export function ownTeams() {
  return Object.keys(known?.roles ?? {}).filter((team) => team !== "*");
}

/** Select one of the user's own teams. Return false for any other. */
export function workInTeam(team) {
  if (!ownTeams().includes(team)) return false;
  selectTeam(team);
  if (known.team) known = { ...known, team };
  return true;
}

/** Return the team of a new object, or null for the API's default. */
export function defaultTeam() {
  return ownTeams().length ? selectedTeam() : (known?.team ?? null);
}

/** Return whether the user has at least this role in `team` or, with `allTeams`, in every team.
 * True while the identity is unknown, so that a failed request hides nothing. */
export function may(role, { allTeams = false, team = defaultTeam() } = {}) {
  if (known === null) return true;
  const roles = { [known.team ?? "*"]: known.role, ...known.roles };
  return [roles["*"], !allTeams && roles[team]].some((held) => ROLES.indexOf(held) >= ROLES.indexOf(role));
}

/** Return whether the user has at least this role in some team. */
export function mayInAnyTeam(role) {
  return may(role) || ownTeams().some((team) => may(role, { team }));
}

/** Load the identity. Errors and token prompts are left to the page's own requests. */
export async function loadIdentity() {
  adopt(await askNode(token(), FIRST_TIMEOUT_MS).then((response) => (response.ok ? response.json() : null)).catch(() => null));
  if (hasSession()) announceSession();
}

function askNode(bearer, timeoutMs) {
  return fetch(withPrefix("/v1/whoami"), { headers: authorization(bearer), cache: "no-store", signal: AbortSignal.timeout(timeoutMs) });
}

function adopt(user) {
  known = user;
  workInTeam(selectedTeam()) || workInTeam(ownTeams()[0]);
}

/** A token that replaces an expired one has another ID, but the same name and rights. */
function describe({ name, role, roles, team }) {
  return JSON.stringify([name, Object.keys(roles ?? {}).length ? roles : [role, team]]);
}

checkIdentityWith(async (candidate) => {
  const response = await askNode(candidate, CHECK_TIMEOUT_MS).catch(() => null);
  if (response?.status === 401) return "same"; // A mistyped token is nobody's. The page asks again and keeps its input.
  const user = response?.ok ? await response.json().catch(() => null) : null;
  if (known === null) return "first";
  if (user === null || describe(user) !== describe(known)) return "other";
  adopt(user);
  return "same";
});
