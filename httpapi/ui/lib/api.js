// API client. Every failure is thrown as a Problem, except the abort error of a page that was closed.

import { syncClock } from "./clock.js";
import { promptForToken, authorization, token } from "./token.js";
import { withPrefix } from "./urls.js";

/** The largest `limit` of a list. */
export const LIST_LIMIT_MAX = 500;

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
    return await parseResponse(await request("GET", path, { query, signal }));
  } catch (problem) {
    if (!(problem instanceof Problem) || !problem.isNoQuorum) throw problem;
    return parseResponse(await request("GET", path, { query: { ...query, consistency: "local" }, signal }));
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
  return parseResponse(await request("GET", path, { query: { ...query, consistency: "local" }, signal }));
}

let openApi = null;

/** Return the OpenAPI document, which is loaded once. */
export async function loadOpenApi(signal) {
  openApi ??= (await read("/openapi.json", { signal })).body;
  return openApi;
}

/** Preview a schedule or a job's next ticks. The result is computed, so it is never stale. */
export async function preview(query, signal) {
  return (await request("GET", "/v1/schedules:preview", { query, signal })).json();
}

async function parseResponse(response) {
  const stale = response.headers.get("Horae-Stale-Seconds");
  return {
    body: await response.json(),
    staleSeconds: stale === null ? 0 : Number.isNaN(Number(stale)) ? null : Number(stale),
    version: response.headers.get("ETag"),
  };
}

/** Send a write request. `key` is the idempotency key, and `version` the If-Match value. */
export async function write(method, path, body, { version = null, key = null, signal } = {}) {
  const headers = { ...(version ? { "If-Match": version } : {}), ...(key ? { "Idempotency-Key": key } : {}) };
  const response = await request(method, path, { body, headers, signal });
  return response.json();
}

/** Send a bulk request until it has no cursor, and return a function that sums a field of the responses. */
export async function writeAll(path, body) {
  const responses = [await write("POST", path, body)];
  while (responses.at(-1).next_cursor) responses.push(await write("POST", path, { ...body, cursor: responses.at(-1).next_cursor }));
  return (name) => responses.reduce((sum, response) => sum + response[name], 0);
}

/** Return a new idempotency key. crypto.randomUUID is available only on HTTPS and localhost. */
export function newIdempotencyKey() {
  return [...crypto.getRandomValues(new Uint8Array(16))].map((byte) => byte.toString(16).padStart(2, "0")).join("");
}

/** Send a request and return its successful response. On 401, prompt for a token and retry, unless `prompt` is false. */
export async function request(method, path, { query = {}, body, headers = {}, signal, prompt = true } = {}) {
  const options = { method, signal, cache: "no-store", credentials: "same-origin", headers: { ...headers } };
  if (body !== undefined) {
    options.headers["Content-Type"] = "application/json";
    options.body = JSON.stringify(body);
  }
  for (;;) {
    const [used, sentAt] = [token(), performance.now()];
    const response = await send(buildUrl(path, query), { ...options, headers: { ...options.headers, ...authorization() } });
    syncClock(response);
    if (response.ok) return response;
    if (response.status === 401 && prompt && (await promptForToken(used, sentAt))) continue;
    throw await problemOf(response);
  }
}

async function send(url, options) {
  try {
    return await fetch(withPrefix(url), options);
  } catch (error) {
    if (options.signal?.aborted) throw error;
    const outcome = options.method === "GET" ? null : "indefinite";
    throw new Problem({ detail: "The node is unreachable. Check that it is running and that the network is up.", outcome });
  }
}

async function problemOf(response) {
  const body = await response.json().catch(() => ({}));
  const defaults = { 401: "A token is required.", 403: "The token does not permit this action.", 404: "Not found." };
  const detail = body.detail || defaults[response.status] || `The node returned status ${response.status}.`;
  return new Problem({ ...body, status: response.status, detail });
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
