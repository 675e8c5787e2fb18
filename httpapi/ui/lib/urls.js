// Dashboard URLs. Other modules write paths without the reverse proxy's prefix; links and requests add it.

const PREFIX = new URL("../../..", import.meta.url).pathname.slice(0, -1);

/** Add the prefix to an absolute path. Any other URL is returned unchanged. */
export function withPrefix(url) {
  return url.startsWith("/") ? PREFIX + url : url;
}

export function withoutPrefix(path) {
  return path.startsWith(`${PREFIX}/`) ? path.slice(PREFIX.length) : path;
}

/** Return a page's URL with the values of `query` that are set. */
export function pageUrl(path, query) {
  const parameters = new URLSearchParams(Object.entries(query).filter(([, value]) => value));
  return parameters.size ? `${path}?${parameters}` : path;
}

export function jobUrl(id, rest = "") {
  return `/ui/jobs/${encodeURIComponent(id)}${rest}`;
}

export function runUrl(id) {
  return `/ui/runs/${encodeURIComponent(id)}`;
}
