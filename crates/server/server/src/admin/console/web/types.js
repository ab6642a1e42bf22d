// The commands that read and change each type. The server allows only these: see allowed.rs.
//
// `page` is the command for a cursor, and `parse` turns its reply into rows and the next cursor.
// `search` has these two for a pattern. Without it, `contains` gives the texts that a search compares.
// A row has a value for each of `columns`. `add`, `edit` and `remove` return commands.

import { MODULE_TYPES } from "./modules.js";

export const STRING_PAGE = 64 << 10;
export const DOCUMENT = "ReJSON-RL";

export const pairs = (list) => list.flatMap((it, at) => (at % 2 === 0 ? [[it, list[at + 1]]] : []));
const singles = (list) => list.map((it) => [it]);
const scanned = (rows, cursor) => ({ rows, next: cursor === "0" ? null : cursor });
const ranged = (rows, start, length, count) => ({ rows, next: start + count < length ? start + count : null });

const scanning = (command, toRows) => ({
  first: "0",
  page: (key, cursor, count, pattern = "*") => [command, key, cursor, "MATCH", pattern, "COUNT", count],
  parse: ([cursor, list]) => scanned(toRows(list), cursor),
});

// Lists have no command that removes by index, so the item is first replaced by a unique one.
function removeItem(key, [index]) {
  const mark = `removed:${crypto.getRandomValues(new Uint32Array(4)).join("-")}`;
  return [["MULTI"], ["LSET", key, index, mark], ["LREM", key, 1, mark], ["EXEC"]];
}

export const TYPES = {
  string: {
    length: "STRLEN", noun: "byte", first: 0, fields: ["Value"],
    page: (key, start) => ["GETRANGE", key, start, start + STRING_PAGE - 1],
    parse: (bytes, start, length) => ({ rows: [[bytes]], next: start + STRING_PAGE < length ? start + STRING_PAGE : null }),
    add: (key, [value]) => [["SET", key, value, "NX"]],
    edit: (key, [old], value) => [["SET", key, value, "IFEQ", old, "KEEPTTL"]],
  },
  hash: {
    length: "HLEN", noun: "field", columns: ["Field", "Value"], fields: ["Field", "Value"],
    ...scanning("HSCAN", pairs), search: scanning("HSCAN", pairs),
    add: (key, [field, value]) => [["HSET", key, field, value]],
    edit: (key, [field], value) => [["HSET", key, field, value]],
    remove: (key, [field]) => [["HDEL", key, field]],
  },
  list: {
    length: "LLEN", noun: "item", first: 0, columns: ["Index", "Value"], fields: ["Value"],
    page: (key, start, count) => ["LRANGE", key, start, start + count - 1],
    parse: (items, start, length, count) => ranged(items.map((item, at) => [`${start + at}`, item]), start, length, count),
    contains: ([, item]) => [item],
    // Must return the row's value: an index names another item after a push or a pop.
    check: (key, [index]) => ["LINDEX", key, index],
    add: (key, [value]) => [["RPUSH", key, value]],
    edit: (key, [index], value) => [["LSET", key, index, value]],
    remove: removeItem,
  },
  set: {
    length: "SCARD", noun: "member", columns: ["Member"], fields: ["Member"],
    ...scanning("SSCAN", singles), search: scanning("SSCAN", singles),
    add: (key, [member]) => [["SADD", key, member]],
    edit: (key, [old], member) => (old === member ? [] : [["MULTI"], ["SADD", key, member], ["SREM", key, old], ["EXEC"]]),
    remove: (key, [member]) => [["SREM", key, member]],
  },
  zset: {
    length: "ZCARD", noun: "member", first: 0, columns: ["Member", "Score"], fields: ["Member", "Score"],
    page: (key, start, count) => ["ZRANGE", key, start, start + count - 1, "WITHSCORES"],
    parse: (list, start, length, count) => ranged(pairs(list), start, length, count),
    search: scanning("ZSCAN", pairs),
    add: (key, [member, score]) => [["ZADD", key, score.trim(), member]],
    edit: (key, [member], score) => [["ZADD", key, score.trim(), member]],
    remove: (key, [member]) => [["ZREM", key, member]],
  },
  stream: {
    length: "XLEN", noun: "message", first: "-", columns: ["Id", "Fields"], fields: ["Field", "Value"],
    page: (key, start, count) => ["XRANGE", key, start, "+", "COUNT", count + 1],
    parse: (entries, _, __, count) => ({ rows: entries.slice(0, count).map(([id, list]) => [id, pairs(list)]), next: entries[count]?.[0] ?? null }),
    contains: (row) => row.flat(2),
    add: (key, [field, value]) => [["XADD", key, "*", field, value]],
    remove: (key, [id]) => [["XDEL", key, id]],
  },
  // document.js reads and edits it.
  [DOCUMENT]: { add: (key, [text]) => [["JSON.SET", key, "$", text, "NX"]] },
};

// The server generates modules.js from its table of types. The console shows the other types, and does not edit them.
for (const { name, length, unit, summary } of MODULE_TYPES) {
  TYPES[name] ??= {
    length, noun: unit?.replace(/s$/, ""), columns: ["Name", "Value"],
    page: summary && ((key) => [summary, key]),
    parse: (reply) => ({ rows: pairs((Array.isArray(reply) ? reply : [summary, reply]).map((it) => `${it ?? "none"}`)), next: null }),
  };
}
