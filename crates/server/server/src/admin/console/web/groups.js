// Consumer groups of streams: their lag, their consumers, and the messages that wait for an acknowledgement.

import { readEach, run } from "./api.js";
import { show } from "./bytes.js";
import { badge, button, facts, field, h, link, note, table, update } from "./dom.js";
import * as format from "./format.js";
import { databases } from "./keys.js";
import { needsPermission } from "./login.js";
import { scan } from "./scan.js";
import { pairs } from "./types.js";

// The most streams, groups or consumers of a table, and the pending messages of a page.
const MAX_ROWS = 200;
const PAGE = 100;
// Calls of SCAN for one click.
const SCANS_AT_ONCE = 200;
// The most groups whose lag the page counts itself.
const MAX_COUNTED = 20;
const COLUMNS = [">Lag", ">Pending", ">Consumers", "Last delivered"];
const MEANING = "Lag: messages that the group has not read yet. Pending: messages that were read, and are not acknowledged.";

const records = (reply) => reply.map((list) => Object.fromEntries(pairs(list)));
const lag = (group) => (group.lag === null ? "unknown" : `${group.isCut ? "≥ " : ""}${format.count(group.lag)}`);
const byLag = (one, other) => (other.lag ?? Infinity) - (one.lag ?? Infinity) || 0;
const cut = (all, noun) => all.length > MAX_ROWS && note(`The table has ${MAX_ROWS} of ${format.counted(all.length, noun)}.`);
const keyLink = (database, key) => h("a", { href: link("key", { database, key }) }, show(key));

// As in Redis, the server does not know the lag after a deletion, or before the first read of a group
// that began at "$". The page then counts the unread messages, up to a page. Each entry has a key and a group.
async function countLags(database, entries) {
  const unknown = entries.filter(({ group }) => group?.lag === null).slice(0, MAX_COUNTED);
  const unread = ({ key, group }) => ["XRANGE", key, `(${group["last-delivered-id"]}`, "+", "COUNT", PAGE];
  // If the messages are too long to read, the lag stays unknown.
  const replies = await readEach(database, unknown.map(unread)).catch(() => []);
  replies.forEach((reply, at) => reply.error || Object.assign(unknown[at].group, { lag: reply.length, isCut: reply.length === PAGE }));
}

const groupRow = (database, key, group) => [
  h("a", { href: link("group", { database, key, group: group.name }) }, show(group.name)),
  lag(group), format.count(group.pending), format.count(group.consumers), group["last-delivered-id"],
];

// The groups of one stream, for its page.
export async function groupsOf(database, key) {
  const [reply] = await readEach(database, [["XINFO", "GROUPS", key]]);
  if (reply.error) return note(reply.error);
  const groups = records(reply);
  await countLags(database, groups.map((group) => ({ key, group })));
  groups.sort(byLag);
  return [
    table("Consumer groups", ["*Group", ...COLUMNS], groups.slice(0, MAX_ROWS).map((it) => groupRow(database, key, it)), "The stream has no consumer group."),
    cut(groups, "group"), groups.length > 0 && note(MEANING),
  ];
}

export function streams(page) {
  if (page.session.user === null) return page.show("Streams", needsPermission(page, "streams"));
  const database = Number(page.parameters.database ?? 0);
  const [chosen, list, progress] = [databases(page, database), h("div"), h("p", { class: "note", role: "status" }, "Searching…")];
  const [walk, found] = [scan(page.session, { database, pattern: "*", type: "stream" }), new Set()];
  const more = button("Search further", () => page.attempt(() => search().then(refresh)), { hidden: true });
  chosen.addEventListener("change", () => page.go(link("streams", { database: chosen.value }), "select"));

  async function search() {
    more.hidden = true;
    try {
      const enough = found.size + MAX_ROWS;
      for (let calls = 0; calls < SCANS_AT_ONCE && found.size < enough && !walk.isDone() && page.isOpen(); calls++) {
        for (const key of await walk.next()) found.add(key);
      }
    } finally {
      more.hidden = walk.isDone();
      update(progress, `${format.counted(found.size, "stream")} found${walk.isDone() ? "" : " so far"}. ${MEANING}`);
    }
  }

  async function refresh() {
    const keys = [...found].sort();
    const replies = await readEach(database, keys.flatMap((key) => [["XLEN", key], ["XINFO", "GROUPS", key]]));
    const all = keys.flatMap((key, at) => {
      const [length, groups] = replies.slice(2 * at, 2 * at + 2);
      const remark = groups.error ? badge(groups.error.startsWith("NOPERM") ? "no permission" : "unavailable", "warn") : "no group";
      return groups.length > 0 ? records(groups).map((group) => ({ key, length, group })) : [{ key, length, remark }];
    });
    await countLags(database, all);
    all.sort((one, other) => byLag(one.group ?? { lag: -1 }, other.group ?? { lag: -1 }));
    const row = ({ key, length, group, remark }) =>
      [keyLink(database, key), format.count(length), ...(group ? groupRow(database, key, group) : [remark, ...COLUMNS.map(() => "–")])];
    update(list, table("Streams", ["*Stream", ">Messages", "*Group", ...COLUMNS], all.slice(0, MAX_ROWS).map(row), ""), cut(all, "row"));
  }

  page.show("Streams", h("div", { class: "toolbar" }, field("Database", chosen)), progress, list, more);
  page.attempt(search).then(() => page.live(refresh));
}

export function group(page) {
  if (page.session.user === null) return page.show("Consumer group", needsPermission(page, "streams"));
  const { key = "", group: name = "", consumer, from = "-" } = page.parameters;
  const database = Number(page.parameters.database ?? 0);
  const address = (further) => link("group", { database, key, group: name, ...further });
  const ago = (millis) => (millis >= 0 ? `${format.span(millis / 1000)} ago` : "never");
  const only = consumer === undefined ? {} : { consumer };
  const content = h("div", { class: "key" });
  page.show("Consumer group", h("p", { class: "name" }, show(name, 1000), h("span", { class: "note" }, " of "), keyLink(database, key)), content);
  page.live(async () => {
    const [groups, members, pending] = await run(database, [
      ["XINFO", "GROUPS", key], ["XINFO", "CONSUMERS", key, name], ["XPENDING", key, name, from, "+", PAGE + 1, ...Object.values(only)],
    ]);
    const own = records(groups).find((it) => it.name === name);
    await countLags(database, [{ key, group: own }]);
    const consumers = records(members).sort((one, other) => other.pending - one.pending);
    const consumerRow = (it) =>
      [h("a", { href: address({ consumer: it.name }) }, show(it.name)), format.count(it.pending), ago(it.idle), ago(it.inactive)];
    const pendingRow = ([id, owner, idle, deliveries]) => [id, show(owner), ago(idle), format.count(deliveries)];
    update(content,
      facts([["Lag", lag(own)], ["Pending", format.count(own.pending)], ["Consumers", format.count(own.consumers)], ["Last delivered", own["last-delivered-id"]]]),
      note(MEANING),
      h("h2", null, "Consumers"),
      table("Consumers", ["*Consumer", ">Pending", ">Last request", ">Last message"], consumers.slice(0, MAX_ROWS).map(consumerRow), "The group has no consumer."),
      cut(consumers, "consumer"),
      h("h2", null, "Pending messages", consumer !== undefined && [" of ", show(consumer, 60)]),
      table("Pending messages", ["Id", "*Consumer", ">Delivered", ">Deliveries"], pending.slice(0, PAGE).map(pendingRow), "No message is pending."),
      h("p", { class: "links" },
        consumer !== undefined && h("a", { href: address() }, "All consumers"),
        from !== "-" && h("a", { href: address(only) }, "First page"),
        pending.length > PAGE && h("a", { href: address({ ...only, from: pending[PAGE][0] }) }, "Next page")));
  });
}
