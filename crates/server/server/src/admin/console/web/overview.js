// The state of the server at a glance, and its last hour.

import { get } from "./api.js";
import { chart } from "./chart.js";
import { clusterDetails, clusterProblems } from "./cluster.js";
import { badge, facts, field, h, note, update } from "./dom.js";
import { eventTable, missingNodes } from "./events.js";
import * as format from "./format.js";
import { combinedAt, historyReader, timeline } from "./history.js";

const NEWEST_EVENTS = 5;

// Each line is a column of the history, and its name. Nodes are compared by the first line.
const CHARTS = [
  { title: "Throughput", unit: format.rate, lines: [["commands", "commands"], ["reads", "reads"], ["writes", "writes"]] },
  { title: "Read latency", unit: format.micros, lines: [["read_p99", "p99"], ["read_p50", "median"]] },
  { title: "Write latency", unit: format.micros, lines: [["write_p99", "p99"], ["write_p50", "median"]] },
  { title: "Memory", unit: format.size, lines: [["needed", "needed"], ["index", "index"], ["client_buffers", "clients"]] },
  { title: "Caches", unit: format.size, lines: [["cache", "record cache"], ["page_cache", "page cache (reclaimable)"]] },
  { title: "Disk", unit: format.size, lines: [["log", "log"], ["live", "live data"]] },
  { title: "Compaction", unit: format.size, lines: [["stale", "stale data"], ["compaction_debt", "backlog"]] },
  { title: "Keyspace hits", unit: format.percent, lines: [["keyspace_hit_percent", "lookups that found their key"]] },
  { title: "Served from memory", unit: format.percent, lines: [["from_memory_percent", "requests without a disk read"]] },
  { title: "Disk reads", unit: format.rate, lines: [["disk_reads", "all"], ["disk_waits", "waiting requests"]] },
  { title: "Disk writes", unit: format.flow, lines: [["disk_writes", "all"], ["client_writes", "data of clients"]] },
];

function condition(status) {
  const state = status.cluster?.summary?.state;
  if (status.phase !== "serving") return badge(status.phase, "warn");
  const warning = { backup: "not backed up", save: "save failing" }[status.trouble?.kind];
  if (warning && state !== "down") return badge(warning, "warn");
  if (status.trouble && !warning) return badge({ "disk-full": "disk full", stalled: "stalled" }[status.trouble.kind] ?? "read-only", "bad");
  if (status.cluster && state !== "ok") return state === "at-risk" ? badge("at risk", "warn") : badge("down", "bad");
  if (status.tls?.problems.some(({ expired }) => expired)) return badge("certificate expired", "bad");
  return badge("healthy", "good");
}

// What the figures and charts of a cluster mean, by the choice of nodes.
const SCOPES = {
  all: "Rates and sizes are sums over all nodes, so each copy of the data counts. Latency and the share served from memory are those of the worst node.",
  each: "Each node has a line. A command counts at the node that runs it, and its latency at the node of its client.",
};

// Each node reports the keys of its copies.
function keysOf(cluster) {
  if (!cluster) return ["–"];
  if (cluster.mode === "replicated") {
    const complete = cluster.nodes.find(({ id }) => id === (cluster.leader ?? cluster.copies.live[0]));
    return complete ? [format.count(complete.keys), `on node ${complete.id}`] : ["–"];
  }
  const shards = cluster.shards.filter(({ shard }) => shard !== 0);
  const hasAll = ({ id, sight }) => sight === "reachable" && shards.every(({ copies }) => copies.live.includes(id));
  const complete = cluster.nodes.find(hasAll);
  if (complete) return [format.count(complete.keys), "in the whole cluster"];
  const sum = (numbers) => numbers.reduce((total, it) => total + it, 0);
  const copies = sum(shards.map(({ voters }) => voters.length)) / shards.length;
  return [format.count(Math.round(sum(cluster.nodes.map(({ keys }) => keys)) / copies)), "estimated from the copies"];
}

// `cluster` is the answer of CLUSTER STATUS, once it has arrived.
function summary(status, nodes, cluster) {
  // The summary of a cluster includes the certificates of all its nodes.
  const problems = clusterProblems(status.cluster?.summary ?? status.tls);
  // A full disk or a failing backup takes the place of a failing save in `trouble`.
  if (status.save_problem && status.trouble?.kind !== "save") problems.unshift(h("li", null, status.save_problem));
  if (status.trouble) problems.unshift(h("li", null, status.trouble.detail));
  const role = status.cluster ? `Node ${status.cluster.node ?? "without a cluster"}` : "Single server";
  const { store, clients } = status;
  const end = timeline(nodes).at(-1);
  const newest = (column) => combinedAt(nodes, column, end);
  const answering = `${nodes.filter(({ problem }) => !problem).length} of ${format.counted(nodes.length, "node")}`;
  return [
    h("p", { class: "state" }, h("span", { role: "status" }, condition(status)), h("span", null,
      [role, ...status.addresses ?? [], `version ${status.version}`, `up ${format.span(status.uptime_seconds)}`].join(" · "))),
    h("ul", { class: "problems", "aria-label": "Problems", hidden: problems.length === 0 }, problems),
    store && facts([
      ["Commands", format.rate(newest("commands")), `${format.rate(newest("writes"))} are writes`],
      ["Write p99", format.micros(newest("write_p99")), `reads ${format.micros(newest("read_p99"))}`],
      status.cluster ? ["Keys", ...keysOf(cluster)]
        : ["Keys", format.count(store.keys), `${format.size(store.live_bytes)} of data`],
      ["Memory", format.size(newest("needed") ?? status.process.needed_bytes),
        `+ ${format.size(newest("page_cache") ?? status.process.page_cache_bytes)} reclaimable`],
      ["Keyspace hits", format.percent(newest("keyspace_hit_percent")), `misses ${format.rate(newest("keyspace_misses"))}`],
      ["From memory", format.percent(newest("from_memory_percent")), `disk reads ${format.rate(newest("disk_reads"))}`],
      status.cluster ? ["Disk", format.size(newest("log")), `${format.size(store.disk_free_bytes)} free here`]
        : ["Disk", format.size(store.log_bytes), `${format.size(store.disk_free_bytes)} free`],
      ["Clients", format.count(clients.connected), status.cluster ? "on this node" : `of ${format.count(clients.most)}`],
    ]),
    store && note(status.cluster && `The figures are those of ${answering}. `, `Durability ${status.durability}.`),
  ];
}

// The lines of a chart. `scope` is "all", "each", or the id of a node.
function linesOf({ lines }, nodes, scope, time) {
  if (scope === "each") {
    const line = (node) => ({ name: `node ${node.id}`, values: time.map((it) => combinedAt([node], lines[0][0], it)) });
    return nodes.toSorted((one, other) => one.id - other.id).map(line);
  }
  const chosen = nodes.filter(({ id }) => scope === "all" || scope === `${id}`);
  return lines.map(([column, name]) => ({ name, values: time.map((it) => combinedAt(chosen, column, it)) }));
}

export function overview(page) {
  const [top, cluster, remarks, events] = [h("div"), h("div"), h("div"), h("div")];
  const scope = h("select", { onchange: () => drawCharts() });
  const choice = h("div", { hidden: true }, field("Nodes", scope));
  const charts = CHARTS.map(({ title, unit }) => chart(title, unit));
  const readHistory = historyReader();
  let [isNode, clusterStatus, nodes] = [false, undefined, []];
  page.show("Overview", top, cluster, h("div", { class: "heading" }, h("h2", null, "Last hour"), choice), remarks,
    h("div", { class: "charts" }, charts.map((it) => it.element)),
    h("div", { class: "heading" }, h("h2", null, "Newest events"), h("a", { href: "#events" }, "All events")), events);

  function drawCharts() {
    const option = (value, text) => h("option", { value }, text);
    const ofNode = ({ id, problem }) => option(id, `node ${id}${problem ? " (missing)" : ""}`);
    update(scope, option("all", "all together"), option("each", "side by side"), nodes.toSorted((one, other) => one.id - other.id).map(ofNode));
    choice.hidden = nodes.length < 2;
    const time = timeline(nodes);
    update(remarks, missingNodes(nodes, "measurements"), time.length === 0 && note("The first measurement takes five seconds."),
      nodes.length > 1 && scope.value in SCOPES && note(SCOPES[scope.value]));
    CHARTS.forEach((definition, at) => {
      const [[, compared], second] = definition.lines;
      const detail = scope.value === "each" && second && compared !== "all" && compared;
      charts[at].show({ time, lines: linesOf(definition, nodes, scope.value, time), detail });
    });
  }

  const refreshCluster = async () =>
    update(cluster, await get("api/cluster").then((it) => clusterDetails(clusterStatus = it), (error) => note(error.message)));
  page.live(async () => {
    const status = await get("status");
    // By itself, as a cluster without a majority answers slowly.
    if (status.cluster && !isNode) {
      isNode = true;
      page.live(refreshCluster);
    }
    // A server that is starting has no history.
    if (!status.store) return update(top, summary(status, [{ points: new Map() }]));
    const [history, newest] = await Promise.all([readHistory(), get("api/events")]);
    nodes = history;
    update(top, summary(status, nodes, clusterStatus));
    drawCharts();
    update(events, eventTable(newest.events.slice(0, NEWEST_EVENTS), isNode));
  });
}
