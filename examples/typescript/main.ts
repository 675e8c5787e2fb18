// Schedule a reminder by name, read it and cancel it. Run `npm ci && npm run generate && npm start`.

import createClient from "openapi-fetch";
import type { paths } from "./horae.js";

const token = process.env.HORAE_TOKEN;
const horae = createClient<paths>({
  baseUrl: process.env.HORAE_SERVER ?? "http://127.0.0.1:8101",
  headers: token ? { Authorization: `Bearer ${token}` } : {},
});

// With `team`, the path segment is always a name. "-" stands for the token's team.
const name = "remind customer 42";
const params = { path: { job_id: name }, query: { team: "-" } };

const saved = await horae.PUT("/v1/jobs/{job_id}", {
  params,
  body: {
    name,
    run_in: "3d",
    target: { type: "http", url: "https://shop.example/remind" },
    args: { customer: 42 },
    after_completion: "delete",
  },
});
if (saved.error) throw new Error(saved.error.detail);
console.log(`scheduled for ${saved.data.next_run_at}`);

const job = await horae.GET("/v1/jobs/{job_id}", { params });
if (job.error) throw new Error(job.error.detail);
if (job.data.target.type === "http") console.log(`${job.data.name} calls ${job.data.target.url}`);

const deleted = await horae.DELETE("/v1/jobs/{job_id}", { params });
if (deleted.error) throw new Error(deleted.error.detail);
console.log(`cancelled ${deleted.data.job_id}`);
