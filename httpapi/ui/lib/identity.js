// Who is signed in, and what their role permits. This only hides controls: the API checks every request.

import { request } from "./api.js";

const ROLES = ["viewer", "operator", "editor", "admin"];
let known = null;

/** Return the response of GET /v1/whoami, or null while it is unknown. */
export function identity() {
  return known;
}

/** Return whether the user has at least this role. With `allTeams`, a token that is limited to a team does not count.
 * True while the identity is unknown, so that a failed request hides nothing. */
export function may(role, { allTeams = false } = {}) {
  return known === null || (ROLES.indexOf(known.role) >= ROLES.indexOf(role) && !(allTeams && known.team));
}

/** Load the identity. Errors and token prompts are left to the page's own requests. */
export async function loadIdentity() {
  const options = { prompt: false, signal: AbortSignal.timeout(2000) };
  known = await request("GET", "/v1/whoami", options).then((response) => response.json()).catch(() => null);
}
