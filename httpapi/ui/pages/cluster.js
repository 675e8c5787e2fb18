// The Cluster page: each node's role, session, buckets, replication lag and clock skew, and a page of workers.

import { element, svg } from "../lib/dom.js";
import { read } from "../lib/api.js";
import { count, timeElement } from "../lib/format.js";
import { findingNotice, readVerdict } from "../components/explanation.js";
import { BANNER_CODES, showBanners } from "../components/cluster_banner.js";
import { showPolled } from "../lib/polling.js";
import { badge } from "../components/states.js";
import { row, table } from "../components/table.js";

const POLL_MS = 10000; // Poll, because there is no event stream for node status.
const COLUMNS = [
  { title: "Node" },
  { title: "Role" },
  { title: "Session" },
  { title: "Buckets", class: "column-number" },
  { title: "Running", class: "column-number" },
  { title: "Lag (entries)", class: "column-number" },
  { title: "Clock skew", class: "column-number" },
  { title: "Address" },
  { title: "Version" },
];
const WORKER_COLUMNS = [
  { title: "Cluster worker" },
  { title: "State" },
  { title: "Running", class: "column-number" },
  { title: "Tags" },
  { title: "Member" },
  { title: "Last seen" },
  { title: "Version" },
];
const WORKER_BADGES = { available: "live", stopped: "gone" };

export function showCluster(page) {
  page.title("Cluster");
  const cursor = new URLSearchParams(location.search).get("workers");
  const fetchData = async (signal) => {
    const cluster = (await read("/v1/cluster", { signal })).body;
    const { findings, causes } = await readVerdict({}, signal);
    return { cluster, findings, causes, workers: cluster.workers.known ? await readWorkers(cursor, signal) : null };
  };
  showPolled(page, { subject: "cluster status", intervalMs: POLL_MS, fetchData, draw: render });
}

/** Return a page of workers, or null for a team token, which sees only the totals. */
async function readWorkers(cursor, signal) {
  try {
    return (await read("/v1/cluster/workers", { query: cursor ? { cursor } : {}, signal })).body;
  } catch (problem) {
    if (problem.status === 403) return null;
    throw problem;
  }
}

function render({ cluster, findings, causes, workers }) {
  showBanners(cluster);
  const maxIndex = Math.max(...cluster.nodes.map((node) => node.applied_index ?? 0), cluster.applied_index);
  const nodes = table("Nodes", COLUMNS);
  nodes.body.append(...cluster.nodes.map((node) => nodeRow(node, cluster, findings, maxIndex)));
  const facts = [
    ["Leader", cluster.leader ?? "none"],
    ["Cluster version", cluster.cluster_version + (cluster.cluster_version_held_by.length ? `, held by ${cluster.cluster_version_held_by.join(", ")}` : "")],
    ["Cluster workers", describeWorkers(cluster.workers)],
    ["Term", String(cluster.term)],
    ["Applied index", cluster.applied_index.toLocaleString("en-GB")],
    ["Served by", cluster.node + (cluster.quorum || cluster.stale_s === null ? "" : `, with data up to ${Math.ceil(cluster.stale_s)} s old`)],
    ["Tokens", cluster.requires_tokens ? "required" : "not required"],
    ["Time zone data", cluster.tzdata],
    ["Cluster ID", element("code", {}, cluster.cluster_id)],
  ];
  return [
    ...causes.filter(({ code }) => !BANNER_CODES.includes(code)).map(findingNotice),
    element("section", { class: "card", "aria-label": "Cluster details" }, element("dl", { class: "facts" }, facts.map(([term, value]) => element("div", {}, element("dt", {}, term), element("dd", {}, value))))),
    nodes.root,
    workers && workerTable(workers.items),
    workers?.next_cursor && element("p", {}, element("a", { href: `/ui/cluster?workers=${workers.next_cursor}` }, "Next workers")),
  ].filter(Boolean);
}

function describeWorkers(totals) {
  if (!totals?.known) return "none";
  const [live, available, running, slots] = [totals.live, totals.available, totals.running, totals.slots].map((number) => number.toLocaleString("en-GB"));
  return `${live} live, ${available} available; ${running} running in ${count(slots, "slot")}`;
}

function workerTable(workers) {
  const { root, body } = table("Cluster workers", WORKER_COLUMNS);
  body.append(...workers.map((worker) => row(WORKER_COLUMNS, [
    element("strong", {}, worker.node),
    badge(WORKER_BADGES[worker.state] ?? "lost", worker.state.replace("_", " ")),
    `${worker.running} / ${worker.slots}`,
    Object.entries(worker.tags).map(([name, value]) => `${name}=${value}`).join(", ") || "–",
    element("code", {}, worker.http),
    timeElement(worker.renewed_at),
    worker.version,
  ])));
  return root;
}

function nodeRow(node, cluster, findings, maxIndex) {
  const behind = node.applied_index === null ? null : maxIndex - node.applied_index;
  const skew = node.skew_s === null ? "–" : `${node.skew_s >= 0 ? "+" : "−"}${Math.abs(node.skew_s * 1000).toFixed(0)} ms`;
  const isSkewed = findings.some((one) => one.code === "clock_skew" && one.node === node.node);
  const share = cluster.nodes.reduce((sum, member) => sum + member.buckets, 0);
  return row(COLUMNS, [
    [element("strong", {}, node.node), node.node === cluster.node ? element("span", { class: "soft" }, "this node") : null],
    [node.node === cluster.leader ? element("strong", {}, "leader") : node.role],
    [sessionBadge(node), node.reachable === false && node.live !== false ? element("span", { class: "text-bad", title: node.connection_error }, "unreachable") : null, node.disk_low ? element("span", { class: "text-bad" }, "low disk space") : null, node.slow_commit_s ? element("span", { class: "text-bad" }, "slow disk") : null],
    [meter(node.buckets, share), String(node.buckets)],
    `${node.running} / ${node.slots}`,
    behind === null ? "–" : behind.toLocaleString("en-GB"),
    element("span", { class: isSkewed ? "text-bad" : null }, isSkewed ? `${skew}, too high` : skew),
    element("code", {}, node.http),
    node.version,
  ]);
}

function sessionBadge(node) {
  if (node.live === null) return badge("unknown");
  return node.live ? badge("live") : badge("gone", "not live");
}

function meter(value, total) {
  return svg("svg", { class: "meter-figure", viewBox: "0 0 80 6", "aria-hidden": "true" }, svg("rect", { width: total ? (value / total) * 80 : 0, height: 6, class: "fill-busy" }));
}
