// The Cluster page: each node's role, session, buckets, replication lag and clock skew.

import { element, svg } from "./dom.js";
import { read } from "./api.js";
import { showPause } from "./pause_banner.js";
import { showPolled } from "./polling.js";
import { badge } from "./states.js";
import { row, table } from "./table.js";

const POLL_MS = 10000; // Poll, because there is no event stream for node status.
const SKEW_WARN_S = 0.5;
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

export function showCluster(page) {
  page.title("Cluster");
  const fetchData = async (signal) => (await read("/v1/cluster", { signal })).body;
  showPolled(page, { subject: "cluster status", intervalMs: POLL_MS, fetchData, draw: render });
}

function render(cluster) {
  showPause(cluster.pause);
  const maxIndex = Math.max(...cluster.nodes.map((node) => node.applied_index ?? 0), cluster.applied_index);
  const nodes = table("Nodes", COLUMNS);
  nodes.body.append(...cluster.nodes.map((node) => nodeRow(node, cluster, maxIndex)));
  const age = cluster.stale_s === null ? "is missing" : `is up to ${Math.ceil(cluster.stale_s)} s old`;
  const facts = [
    ["Leader", cluster.leader ?? "none"],
    ["Cluster version", String(cluster.cluster_version)],
    ["Term", String(cluster.term)],
    ["Applied index", cluster.applied_index.toLocaleString("en-GB")],
    ["Served by", cluster.node],
    ["Tokens", cluster.requires_tokens ? "required" : "not required"],
    ["Time zone data", cluster.tzdata],
    ["Cluster ID", element("code", {}, cluster.cluster_id)],
  ];
  return [
    cluster.quorum ? null : element("p", { class: "notice failure", role: "alert" }, `This node cannot reach a quorum. Writes will fail, and the data ${age}. Start the missing nodes.`),
    ...cluster.alarms.map((alarm) => element("p", { class: "notice failure", role: "alert" }, `Corruption alarm: node ${alarm.node} ${alarm.rebuilt ? "has rebuilt" : "is rebuilding"} its damaged database. Check its disk and memory, then run `, element("code", {}, `horae cluster alarm clear ${alarm.node}`), ".")),
    element("section", { class: "card", "aria-label": "Cluster details" }, element("dl", { class: "facts" }, facts.map(([term, value]) => element("div", {}, element("dt", {}, term), element("dd", {}, value))))),
    nodes.root,
  ].filter(Boolean);
}

function nodeRow(node, cluster, maxIndex) {
  const behind = node.applied_index === null ? null : maxIndex - node.applied_index;
  const skew = node.skew_s === null ? "–" : `${node.skew_s >= 0 ? "+" : "−"}${Math.abs(node.skew_s * 1000).toFixed(0)} ms`;
  const isSkewed = node.skew_s !== null && Math.abs(node.skew_s) > SKEW_WARN_S;
  const share = cluster.nodes.reduce((sum, member) => sum + member.buckets, 0);
  return row(COLUMNS, [
    [element("strong", {}, node.node), node.node === cluster.node ? element("span", { class: "soft" }, "this node") : null],
    [node.node === cluster.leader ? element("strong", {}, "leader") : node.role],
    [sessionBadge(node), node.reachable === false && node.live !== false ? element("span", { class: "text-bad", title: node.connection_error }, "unreachable") : null, node.disk_low ? element("span", { class: "text-bad" }, "low disk space") : null],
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
