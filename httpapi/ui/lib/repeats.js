// Idempotency keys. When the user repeats a write whose outcome is unknown, it gets the same key, and so happens once.

/** After this long, the same write is a new request of the user, such as another manual run. */
const REPEAT_WINDOW_MS = 10 * 60000;
/** By resource, the latest write if it may have been applied: {request, key, sentAt}. Any other write to it ends that. */
const unconfirmed = new Map();

/** Return a new idempotency key. crypto.randomUUID is available only on HTTPS and localhost. */
export function newIdempotencyKey() {
  return [...crypto.getRandomValues(new Uint8Array(16))].map((byte) => byte.toString(16).padStart(2, "0")).join("");
}

/** Call `send(key, isRepeat)` and return its result. `request` is a text that is equal for equal writes to `path`. */
export async function withIdempotencyKey(path, request, send) {
  const [resource] = path.split(":");
  const earlier = unconfirmed.get(resource);
  const isRepeat = earlier?.request === request && Date.now() - earlier.sentAt < REPEAT_WINDOW_MS;
  const key = isRepeat ? earlier.key : newIdempotencyKey();
  unconfirmed.delete(resource);
  try {
    const result = await send(key, isRepeat);
    if (isRepeat) document.dispatchEvent(new Event("write-confirmed"));
    return result;
  } catch (problem) {
    if (isRepeat || problem.outcome === "indefinite") unconfirmed.set(resource, { request, key, sentAt: Date.now() });
    throw problem;
  }
}
