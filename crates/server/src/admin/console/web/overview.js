// The state of the server at a glance, and its last hour.

import { get } from "./api.js";
import { chart } from "./chart.js";
import { clusterDetails, clusterProblems } from "./cluster.js";
import { badge, facts, h, note, update } from "./dom.js";
import * as format from "./format.js";

const CHARTS = [
  { title: "Throughput", unit: format.rate, lines: [["commands", "commands"], ["reads", "reads"], ["writes", "writes"]] },
  { title: "Read latency", unit: format.micros, lines: [["read_p99", "p99"], ["read_p50", "median"]] },
  { title: "Write latency", unit: format.micros, lines: [["write_p99", "p99"], ["write_p50", "median"]] },
  { title: "Memory", unit: format.size, lines: [["resident", "resident"], ["index", "index"], ["client_buffers", "clients"]] },
  { title: "Record cache", unit: format.size, lines: [["cache", "size"]] },
  { title: "Disk", unit: format.size, lines: [["log", "log"], ["live", "live data"]] },
  { title: "Compaction", unit: format.size, lines: [["stale", "stale data"], ["compaction_debt", "backlog"]] },
  { title: "Hit ratio", unit: format.percent, lines: [["hit_percent", "requests served from memory"]] },
  { title: "Disk reads", unit: format.rate, lines: [["disk_reads", "reads"], ["disk_waits", "waiting requests"]] },
  { title: "Disk writes", unit: format.flow, lines: [["disk_writes", "all"], ["client_writes", "data of clients"]] },
];

function condition(status) {
  const state = status.cluster?.summary?.state;
  if (status.phase !== "serving") return badge(status.phase, "warn");
  if (status.trouble?.kind === "backup" && state !== "down") return badge("not backed up", "warn");
  if (status.trouble && status.trouble.kind !== "backup") return badge(status.trouble.kind === "disk-full" ? "disk full" : "read-only", "bad");
  if (status.cluster && state !== "ok") return state === "at-risk" ? badge("at risk", "warn") : badge("down", "bad");
  return badge("healthy", "good");
}

// `node` is this node in the status of its cluster, which leaves out the cluster's own keys.
function summary(status, history, node) {
  const problems = clusterProblems(status.cluster?.summary);
  if (status.trouble) problems.unshift(h("li", null, status.trouble.detail));
  const role = status.cluster ? `Node ${status.cluster.node ?? "without a cluster"}` : "Single server";
  const { store, clients } = status;
  const newest = (column) => history[column].at(-1);
  return [
    h("p", { class: "state" }, h("span", { role: "status" }, condition(status)), h("span", null,
      [role, ...status.addresses ?? [], `version ${status.version}`, `up ${format.span(status.uptime_seconds)}`].join(" · "))),
    h("ul", { class: "problems", "aria-label": "Problems", hidden: problems.length === 0 }, problems),
    store && facts([
      ["Commands", format.rate(newest("commands")), `${format.rate(newest("writes"))} are writes`],
      ["Write p99", format.micros(newest("write_p99")), `reads ${format.micros(newest("read_p99"))}`],
      ["Keys", format.count(status.cluster ? node?.keys : store.keys), `${format.size(store.live_bytes)} of data`],
      ["Memory", format.size(status.process.resident_bytes), `index ${format.size(store.index_bytes)}`],
      ["Hit ratio", format.percent(newest("hit_percent")), `disk reads ${format.rate(newest("disk_reads"))}`],
      ["Disk", format.size(store.log_bytes), `${format.size(store.disk_free_bytes)} free`],
      ["Clients", format.count(clients.connected), `of ${format.count(clients.most)}`],
    ]),
    store && note(status.cluster && "The figures and charts are those of this node. ", `Durability ${status.durability}.`),
  ];
}

export function overview(page) {
  const [top, cluster, waiting] = [h("div"), h("div"), h("div")];
  const charts = CHARTS.map(chart);
  page.show("Overview", top, cluster, h("h2", null, "Last hour"), waiting,
    h("div", { class: "charts" }, charts.map((it) => it.element)));
  let [isNode, node] = [false, undefined];
  const showCluster = (status) => {
    node = status.nodes.find(({ myself }) => myself);
    return clusterDetails(status);
  };
  const refreshCluster = async () =>
    update(cluster, await get("api/cluster").then(showCluster, (error) => note(error.message)));
  page.live(async () => {
    const [status, history] = await Promise.all([get("status"), get("api/history")]);
    update(top, summary(status, history, node));
    update(waiting, history.time.length === 0 && note("The first measurement takes five seconds."));
    charts.forEach((it) => it.show(history));
    // By itself, as a cluster without a majority answers slowly.
    if (status.cluster && !isNode) {
      isNode = true;
      page.live(refreshCluster);
    }
  });
}
