// URLs of the job and run pages.

export function jobUrl(id, rest = "") {
  return `/ui/jobs/${encodeURIComponent(id)}${rest}`;
}

export function runUrl(id) {
  return `/ui/runs/${encodeURIComponent(id)}`;
}
