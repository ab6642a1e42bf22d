// The commands that read and change each type. The server allows only these: see allowed.rs.
//
// `page` is the command for a cursor, and `parse` turns its reply into rows and the next cursor.
// A row has a value for each of `columns`. `add`, `edit` and `remove` return commands.

import { MODULE_TYPES } from "./modules.js";

const PAGE = 100;
export const STRING_PAGE = 64 << 10;

const pairs = (list) => list.flatMap((it, at) => (at % 2 === 0 ? [[it, list[at + 1]]] : []));
const scanned = (rows, cursor) => ({ rows, next: cursor === "0" ? null : cursor });
const ranged = (rows, start, length) => ({ rows, next: start + PAGE < length ? start + PAGE : null });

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
    length: "HLEN", noun: "field", first: "0", columns: ["Field", "Value"], fields: ["Field", "Value"],
    page: (key, cursor) => ["HSCAN", key, cursor, "COUNT", PAGE],
    parse: ([cursor, list]) => scanned(pairs(list), cursor),
    add: (key, [field, value]) => [["HSET", key, field, value]],
    edit: (key, [field], value) => [["HSET", key, field, value]],
    remove: (key, [field]) => [["HDEL", key, field]],
  },
  list: {
    length: "LLEN", noun: "item", first: 0, columns: ["Index", "Value"], fields: ["Value"],
    page: (key, start) => ["LRANGE", key, start, start + PAGE - 1],
    parse: (items, start, length) => ranged(items.map((item, at) => [`${start + at}`, item]), start, length),
    // Must return the row's value: an index names another item after a push or a pop.
    check: (key, [index]) => ["LINDEX", key, index],
    add: (key, [value]) => [["RPUSH", key, value]],
    edit: (key, [index], value) => [["LSET", key, index, value]],
    remove: removeItem,
  },
  set: {
    length: "SCARD", noun: "member", first: "0", columns: ["Member"], fields: ["Member"],
    page: (key, cursor) => ["SSCAN", key, cursor, "COUNT", PAGE],
    parse: ([cursor, members]) => scanned(members.map((member) => [member]), cursor),
    add: (key, [member]) => [["SADD", key, member]],
    edit: (key, [old], member) => (old === member ? [] : [["MULTI"], ["SADD", key, member], ["SREM", key, old], ["EXEC"]]),
    remove: (key, [member]) => [["SREM", key, member]],
  },
  zset: {
    length: "ZCARD", noun: "member", first: 0, columns: ["Member", "Score"], fields: ["Member", "Score"],
    page: (key, start) => ["ZRANGE", key, start, start + PAGE - 1, "WITHSCORES"],
    parse: (list, start, length) => ranged(pairs(list), start, length),
    add: (key, [member, score]) => [["ZADD", key, score.trim(), member]],
    edit: (key, [member], score) => [["ZADD", key, score.trim(), member]],
    remove: (key, [member]) => [["ZREM", key, member]],
  },
  stream: {
    length: "XLEN", noun: "message", first: "-", columns: ["Id", "Fields"], fields: ["Field", "Value"],
    page: (key, start) => ["XRANGE", key, start, "+", "COUNT", PAGE + 1],
    parse: (entries) => ({ rows: entries.slice(0, PAGE).map(([id, list]) => [id, pairs(list)]), next: entries[PAGE]?.[0] ?? null }),
    add: (key, [field, value]) => [["XADD", key, "*", field, value]],
    remove: (key, [id]) => [["XDEL", key, id]],
  },
};

// The server generates modules.js from its table of types. The console shows these values, and does not edit them.
for (const { name, length, unit, summary } of MODULE_TYPES) {
  TYPES[name] = {
    length, noun: unit?.replace(/s$/, ""), columns: ["Name", "Value"],
    page: summary && ((key) => [summary, key]),
    parse: (reply) => ({ rows: pairs((Array.isArray(reply) ? reply : [summary, reply]).map((it) => `${it ?? "none"}`)), next: null }),
  };
}
