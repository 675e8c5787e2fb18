// API client. Every failure is thrown as a Problem, except the abort error of a page that was closed.

import { syncClock } from "./clock.js";
import { noteAnswer } from "./connection.js";
import { parseJson, toJson } from "./json.js";
import { withIdempotencyKey } from "./repeats.js";
import { promptForToken, authorization, token } from "./token.js";
import { withPrefix } from "./urls.js";

/** The largest `limit` of a list. */
export const LIST_LIMIT_MAX = 500;
/** Longer than the node itself waits: for a quorum, and then for a change to take effect. */
const TIMEOUT_MS = 30000;
const CHANGED = "Someone else changed this after you loaded it, so your change was not applied. Look at it again, and then repeat yours.";

export class Problem extends Error {
  /** `errors` is a list of {path, message}. `outcome` is "indefinite" if a failed write may have been applied. */
  constructor({ status = 0, detail, type = "", errors = [], outcome = null }) {
    super(detail);
    Object.assign(this, { status, type, errors, outcome });
  }

  get isNoQuorum() {
    return this.status === 503 || this.status === 504;
  }
}

/** Read JSON linearizably, and fall back to a local read if there is no quorum.
 * Resolves to {body, staleSeconds, version}. staleSeconds is 0 for current data, and null if the age is unknown. */
export async function read(path, { query = {}, signal } = {}) {
  try {
    return await parseResponse(await request("GET", path, { query, signal }), signal);
  } catch (problem) {
    if (!(problem instanceof Problem) || !problem.isNoQuorum) throw problem;
    return readLocal(path, { query, signal });
  }
}

/** Read the first page of a list that has items, or its last page. A search returns empty pages while it finds nothing.
 * After each of those, `onProgress(scanned)` gets the number of rows searched so far, and can return false to stop. */
export async function readItems(path, { query = {}, signal } = {}, onProgress = () => true) {
  for (let [cursor, scanned] = [query.cursor, 0]; ; ) {
    const response = await read(path, { query: { ...query, cursor }, signal });
    const { items, next_cursor: next } = response.body;
    scanned += response.body.scanned ?? 0;
    if (items.length || next === null || next === cursor || signal?.aborted || onProgress(scanned) === false) return response;
    cursor = next;
  }
}

/** Read JSON from this node's replica, which is cheap enough to do for each row of a list. */
export async function readLocal(path, { query = {}, signal } = {}) {
  return parseResponse(await request("GET", path, { query: { ...query, consistency: "local" }, signal }), signal);
}

let openApi = null;

/** Return the OpenAPI document, which is loaded once. */
export async function loadOpenApi(signal) {
  openApi ??= await (await request("GET", "/openapi.json", { signal })).json();
  return openApi;
}

/** Preview a schedule or a job's next ticks. The result is computed, so it is never stale. */
export async function preview(query, signal) {
  return (await request("GET", "/v1/schedules:preview", { query, signal })).json();
}

async function parseResponse(response, signal) {
  const stale = response.headers.get("Horae-Stale-Seconds");
  return {
    body: await bodyOf(response, { method: "GET", signal }),
    staleSeconds: stale === null ? 0 : Number.isNaN(Number(stale)) ? null : Number(stale),
    version: response.headers.get("ETag"),
  };
}

async function bodyOf(response, options) {
  const text = await overNetwork(response.text(), options);
  return text ? parseJson(text) : {};
}

/** Send a write request, which is safe to repeat. `version` is the If-Match value. `key` replaces the idempotency key. */
export function write(method, path, body, { query, version = null, key = null, signal } = {}) {
  return withIdempotencyKey(path, toJson([method, path, query ?? null, version, body ?? null]), async (ownKey, isRepeat) => {
    const headers = { "Idempotency-Key": key ?? ownKey, ...(version && { "If-Match": version }) };
    try {
      return await bodyOf(await request(method, path, { query, body, headers, signal }), { method, signal });
    } catch (problem) {
      if (isRepeat && method === "DELETE" && problem.status === 404) return {}; // The earlier request has deleted it.
      throw problem;
    }
  });
}

/** Send a request and return its successful response. On 401, prompt for a token and retry, unless `prompt` is false.
 * The response must be complete within TIMEOUT_MS, unless it `isStream`. */
export async function request(method, path, { query = {}, body, headers = {}, signal, prompt = true, isStream = false } = {}) {
  const options = { method, cache: "no-store", credentials: "same-origin", headers: { ...headers } };
  if (body !== undefined) {
    options.headers["Content-Type"] = "application/json";
    options.body = toJson(body);
  }
  for (;;) {
    const [used, sentAt] = [token(), performance.now()];
    const limited = AbortSignal.any([signal, !isStream && AbortSignal.timeout(TIMEOUT_MS)].filter(Boolean));
    const sent = fetch(withPrefix(buildUrl(path, query)), { ...options, signal: limited, headers: { ...options.headers, ...authorization() } });
    const response = await overNetwork(sent, { method, signal });
    syncClock(response);
    if (response.status < 500) noteAnswer(); // A higher status may come from a proxy.
    if (response.ok) return response;
    if (response.status === 401 && prompt && (await promptForToken(used, sentAt))) continue;
    throw await problemOf(response, method);
  }
}

/** Wait for a part of a response, and turn a network error or a timeout into a Problem. */
async function overNetwork(part, { method, signal }) {
  try {
    return await part;
  } catch (error) {
    if (signal?.aborted) throw error;
    const cause = error instanceof TypeError ? "The node is unreachable." : `The node did not answer within ${TIMEOUT_MS / 1000} s.`;
    throw new Problem({ detail: `${cause} Check that it is running and that the network is up.`, outcome: method === "GET" ? null : "indefinite" });
  }
}

async function problemOf(response, method) {
  const body = await response.json().catch(() => ({}));
  const defaults = { 401: "A token is required.", 403: "The token does not permit this action.", 404: "Not found." };
  const detail = (response.status === 412 && CHANGED) || body.detail || defaults[response.status] || `The node returned status ${response.status}.`;
  // The error page of a proxy does not say whether the node got the request.
  const outcome = method !== "GET" && response.status >= 500 ? "indefinite" : null;
  return new Problem({ outcome, ...body, status: response.status, detail });
}

function buildUrl(path, query) {
  const parameters = new URLSearchParams();
  for (const [name, value] of Object.entries(query)) {
    for (const item of Array.isArray(value) ? value : [value]) {
      if (item !== undefined && item !== null && item !== "") parameters.append(name, item);
    }
  }
  const text = parameters.toString();
  return text ? `${path}?${text}` : path;
}

export function jobPath(id, rest = "") {
  return `/v1/jobs/${encodeURIComponent(id)}${rest}`;
}

export function runPath(id, rest = "") {
  return `/v1/runs/${encodeURIComponent(id)}${rest}`;
}
