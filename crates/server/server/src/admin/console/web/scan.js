// Walks over the keys of a database, one page at a time. In a cluster, it asks each leader in turn.

import { get, run } from "./api.js";

const COUNT = 500;

// Text without the characters of a pattern finds all names that contain it.
export const toPattern = (text) => (/[*?[\\]/.test(text) ? text : text ? `*${text}*` : "*");

export const withPrefix = (prefix) => `${prefix.replace(/[*?[\]\\]/g, "\\$&")}*`;

// The leader of each shard.
async function leaders() {
  const status = await get("api/cluster");
  // Until `enable-sharding` has run, the status is that of a replicated server, which lists no shards.
  const shards = (status.shards ?? [{ shard: 1, leader: status.leader }]).filter(({ shard }) => shard !== 0);
  const leaderless = shards.find(({ leader }) => leader === null);
  if (leaderless) throw new Error(`Shard ${leaderless.shard} has no leader, so its keys would be missing.`);
  return shards.map(({ leader }) => leader);
}

export function scan(session, { database, pattern, type }) {
  let [planned, nodes, cursor, isDone] = [null, [], "0", false];
  return {
    isDone: () => isDone,
    // The next keys: possibly none, or one that was returned before. After an error, it can be called again.
    async next() {
      if (nodes.length === 0) {
        // A node shows only the shards that it leads. If a leader has changed, the walk begins again.
        const current = session.sharded ? await leaders() : [undefined];
        isDone = current.join() === planned;
        if (isDone) return [];
        [planned, nodes] = [current.join(), [...new Set(current)]];
      }
      const command = ["SCAN", cursor, "MATCH", pattern, "COUNT", COUNT, ...(type ? ["TYPE", type] : [])];
      const [[next, keys]] = await run(database, [command], nodes[0]);
      cursor = next;
      if (cursor === "0") nodes.shift();
      isDone = nodes.length === 0 && !session.sharded;
      return keys;
    },
  };
}
