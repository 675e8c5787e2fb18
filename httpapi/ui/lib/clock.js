// Server time, and the shared one-second timer.

const MIN_CORRECTION_MS = 2000;
let offset = 0;
let jump = 0;

/** Correct for a wrong browser clock, using a response's Date header. */
export function syncClock(response) {
  const serverTime = Date.parse(response.headers.get("Date") ?? "");
  if (Number.isNaN(serverTime)) return;
  const difference = serverTime - Date.now();
  offset = Math.abs(difference) < MIN_CORRECTION_MS ? 0 : difference;
}

/** Correct for a clock jump that the cluster does not follow. The Date header does follow it. */
export function setClockJump(seconds) {
  jump = seconds * 1000;
}

export function now() {
  return Date.now() + offset - jump;
}

const callbacks = new Set();
let timer = null;

/** Call `callback` every second while the page is visible, until `signal` aborts. */
export function everySecond(callback, signal) {
  if (signal.aborted) return;
  callbacks.add(callback);
  signal.addEventListener("abort", () => {
    callbacks.delete(callback);
    updateTimer();
  });
  updateTimer();
}

function updateTimer() {
  const wanted = callbacks.size > 0 && document.visibilityState === "visible";
  if (wanted && timer === null) {
    timer = setInterval(() => callbacks.forEach((callback) => callback()), 1000);
  } else if (!wanted && timer !== null) {
    clearInterval(timer);
    timer = null;
  }
}

document.addEventListener("visibilitychange", () => {
  updateTimer();
  if (document.visibilityState === "visible") callbacks.forEach((callback) => callback());
});

/** Resolve after `ms`, or reject when `signal` aborts. */
export function sleep(ms, signal) {
  return new Promise((resolve, reject) => {
    const stop = () => {
      clearTimeout(timeout);
      reject(signal.reason);
    };
    const timeout = setTimeout(() => {
      signal.removeEventListener("abort", stop);
      resolve();
    }, ms);
    signal.addEventListener("abort", stop, { once: true });
  });
}

/** Return a function that merges a burst of calls into one call of `work`, `ms` after the first. */
export function coalesce(work, ms, signal) {
  let timeout = null;
  return () => {
    if (timeout !== null || signal.aborted) return;
    timeout = setTimeout(() => {
      timeout = null;
      if (!signal.aborted) work();
    }, ms);
  };
}
