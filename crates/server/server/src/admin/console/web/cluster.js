// The nodes and shards of a cluster, from the answer of CLUSTER STATUS.

import { badge, h, note, table } from "./dom.js";
import * as format from "./format.js";

// Commands are in backquotes.
const withCode = (text) => text.split("`").map((part, at) => (at % 2 === 1 ? h("code", null, part) : part));

export const clusterProblems = (summary) =>
  (summary?.problems ?? []).map(({ what, action }) => h("li", null, what, action && h("small", null, withCode(action))));

function nodeState(node) {
  if (node.sight === "reachable") return badge(node.state, node.state === "active" ? "good" : "warn");
  const since = node.silent_seconds === null ? "" : ` for ${format.span(node.silent_seconds)}`;
  return badge(node.sight + since, "bad");
}

const nameOf = (node) => (node.myself ? `${node.id} (this node)` : node.id);

const nodeRow = (node) => [
  nameOf(node), nodeState(node), node.client, node.zone ?? "–", node.version ?? "–",
  format.count(node.shards), format.count(node.leads), format.count(node.keys), format.size(node.disk_bytes),
];

function shardRow({ shard, slots, leader, copies, moving, lag }) {
  const remarks = [
    ...copies.missing.map(({ node, reason }) => `node ${node}: ${reason.replace("-", " ")}`),
    ...moving.add.map((node) => `moving to node ${node}`),
    ...moving.remove.map((node) => `leaving node ${node}`),
  ];
  return [
    shard === 0 ? "meta" : shard, slots ?? "–", leader === null ? badge("none", "bad") : `node ${leader}`,
    badge(`${copies.live.length} of ${copies.wanted}`, copies.live.length < copies.wanted ? "warn" : "good"),
    remarks.join(", ") || "–", format.count(Math.max(0, ...Object.values(lag))),
  ];
}

const versionOf = (status) =>
  `cluster version ${status.cluster_version}` + (status.upgrade ? ` (upgrade to ${status.upgrade.to} not finalized)` : "");

function replicatedDetails(status) {
  const { copies, lag } = status;
  const row = (node) => [
    nameOf(node), node.role.replace("-", " "), nodeState(node), node.client, node.zone ?? "–", node.version ?? "–",
    node.id in lag ? format.count(lag[node.id]) : "–", format.count(node.keys), format.size(node.disk_bytes),
  ];
  return [
    h("h2", null, "Replicated server"),
    note([format.counted(status.nodes.length, "node"), `${copies.live.length} of ${copies.wanted} copies`, versionOf(status)].join(" · ")),
    table("Nodes", ["Node", "Role", "State", "Address", "Zone", "Version", ">Lag in entries", ">Keys", ">Disk"], status.nodes.map(row)),
  ];
}

export function clusterDetails(status) {
  if (status.mode === "replicated") return replicatedDetails(status);
  const nodes = ["Node", "State", "Address", "Zone", "Version", ">Replicas", ">Leads", ">Keys", ">Disk"];
  const shards = ["Shard", "Slots", "Leader", "Copies", "Remarks", ">Lag in entries"];
  return [
    h("h2", null, "Cluster"),
    note([format.counted(status.nodes.length, "node"), `replication factor ${status.replication_factor}`,
      versionOf(status), `${format.counted(status.moves, "move")} under way`].join(" · ")),
    table("Nodes", nodes, status.nodes.map(nodeRow)),
    h("details", null, h("summary", null, format.counted(status.shards.length - 1, "shard"), " and the meta group"),
      table("Shards", shards, status.shards.map(shardRow))),
  ];
}
