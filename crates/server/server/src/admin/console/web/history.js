// The measurements of all nodes, and the series that the charts draw from them.

import { get } from "./api.js";

const [INTERVAL, HOUR] = [5, 3600];
// Only the last minute is asked for, unless the last answer is older than this.
const RECENT_MILLIS = 30_000;
// The newest point of another node arrives up to this many intervals late.
const LATE_INTERVALS = 2;

// Returns a function that reads the nodes: this one first, each with its points by their time.
export function historyReader() {
  let [nodes, readAt] = [[], -Infinity];
  const states = (list) => list.map(({ id, problem }) => `${id} ${problem}`).join();
  return async () => {
    const recent = Date.now() - readAt < RECENT_MILLIS && await get("api/history/minute");
    // A node that is new or back brings older points.
    const isEnough = recent && states(recent.nodes) === states(nodes);
    const answer = isEnough ? recent : await get("api/history");
    nodes = answer.nodes.map(({ id, problem, points }, at) => {
      const all = isEnough ? nodes[at].points : new Map();
      for (const point of points) all.set(point[0], Object.fromEntries(answer.columns.map((name, column) => [name, point[column]])));
      for (const time of all.keys()) if (time < points.at(-1)?.[0] - HOUR) all.delete(time);
      return { id, problem, points: all };
    });
    readAt = Date.now();
    return nodes;
  };
}

// The times of the charts. They end with the newest point of this node: another clock may be wrong.
export function timeline(nodes) {
  const end = Math.max(...nodes[0].points.keys());
  const start = Math.max(end - HOUR, Math.min(...nodes.map(({ points }) => Math.min(...points.keys()))));
  return Array.from({ length: Number.isFinite(end) ? (end - start) / INTERVAL + 1 : 0 }, (_, at) => start + at * INTERVAL);
}

function valueAt({ problem, points }, column, time) {
  for (let late = 0; late <= (problem ? 0 : LATE_INTERVALS); late++) {
    const point = points.get(time - late * INTERVAL);
    if (point) return point[column] ?? null;
  }
  return null;
}

// Rates and sizes are added. Percentiles and ratios cannot be, so the worst node stands for all, except that the share of
// keyspace hits is computed from the summed rates.
export function combinedAt(nodes, column, time) {
  if (column === "keyspace_hit_percent") {
    const hits = combinedAt(nodes, "keyspace_hits", time);
    const lookups = hits + combinedAt(nodes, "keyspace_misses", time);
    return lookups > 0 ? Math.floor(hits / lookups * 1e4) / 100 : null;
  }
  const values = nodes.map((node) => valueAt(node, column, time)).filter((value) => value !== null);
  if (values.length === 0) return null;
  if (/_p\d+$/.test(column)) return Math.max(...values);
  return column === "from_memory_percent" ? Math.min(...values) : values.reduce((sum, value) => sum + value);
}
