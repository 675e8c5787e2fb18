// Compiled, but not run, by test_typescript_example.py: the generated types accept valid requests and reject others.

import type { components } from "./horae.js";

type Schemas = components["schemas"];
type Job = Schemas["JobRequest"];

export const minimal: Job = { name: "a", schedule: "@hourly", timeout_s: "5m", target: { type: "noop" } };
export const kubernetes: Job["target"] = { type: "kubernetes", namespace: "batch", job_template: { spec: {} } };
export const patch: Schemas["JobRequestPatch"] = {
  target: { url: "https://a.example/" },
  notify: { threshold: 2 },
  labels: { added: "a", removed: null },
  timeout_s: null,
};
export const completion: Schemas["CompleteBody"] = { fence_token: 1, outcome: "failed", retry: false };
export const sentBack = (job: Schemas["JobResponse"]): Job => job;
export const timeout = (job: Schemas["JobResponse"]): number => job.timeout_s;
export const narrowed = ({ target }: Job): string[] => (target.type === "command" ? target.argv : []);

// @ts-expect-error: an HTTP target needs a URL.
export const incomplete: Job["target"] = { type: "http" };
// @ts-expect-error: `image` belongs to another target type.
export const mixed: Job["target"] = { type: "http", url: "https://a.example/", image: "busybox" };
// @ts-expect-error: there is no such policy.
export const misspelt: Job = { ...minimal, overlap_policy: "queue" };
