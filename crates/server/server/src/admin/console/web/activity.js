// What clients do on this node: slow commands, connections, busiest keys.

import { get } from "./api.js";
import { fromText, show } from "./bytes.js";
import { badge, field, h, link, note, select, table, update } from "./dom.js";
import * as format from "./format.js";
import { needsPermission } from "./login.js";

const name = (command) => command?.replace("|", " ").toUpperCase() ?? "–";

// Shows the newest activity, also at once when the control changes.
function follow(page, control, render) {
  const element = h("div");
  let activity;
  const draw = () => activity && update(element, render(activity));
  control?.addEventListener("input", draw);
  page.live(async () => {
    activity = await get("api/activity");
    draw();
  });
  return element;
}

export function slowLog(page) {
  const order = select(["newest first", "slowest first"]);
  page.show("Slow log", h("div", { class: "toolbar" }, field("Order", order)), follow(page, order, ({ slow }) => {
    const by = order.value === "newest first" ? "id" : "microseconds";
    const rows = slow.rows.toSorted((a, b) => b[by] - a[by]).map((row) => [
      row.words ? h("span", { class: "words" }, row.words.map((word) => [show(word), " "])) : name(row.command),
      format.micros(row.microseconds), format.date(row.time),
      ...(slow.detailed ? [show(fromText(row.user)), row.address] : []),
    ]);
    const columns = ["*Command", ">Duration", "Time", ...(slow.detailed ? ["User", "Client"] : [])];
    return [
      note(slow.threshold === null ? "The slow log is off: slowlog-log-slower-than is negative."
        : `Commands that took ${format.micros(slow.threshold)} or more on this server. A write includes its wait for the disk.`),
      !slow.detailed && needsPermission(page, "arguments and clients", "SLOWLOG GET"),
      table("Slow commands", columns, rows, "No command was slow."),
    ];
  }));
}

export function clients(page) {
  const filter = h("input", { type: "search" });
  const matches = (row) => [row.id, row.address, row.name, row.user, name(row.last_command)]
    .some((text) => text?.toLowerCase().includes(filter.value.toLowerCase()));
  page.show("Clients", h("div", { class: "toolbar" }, field("Filter", filter)), follow(page, filter, ({ clients }) => {
    const rows = clients.rows.filter(matches).map((row) => [
      row.id, ...(clients.detailed ? [row.address, row.name ? show(row.name, 60) : "–", show(fromText(row.user))] : []),
      [name(row.last_command), row.blocked && [" ", badge("blocked")]],
      format.size(row.received), format.size(row.sent), format.span(row.age), format.span(row.idle), format.size(row.memory),
    ]);
    const columns = ["Id", ...(clients.detailed ? ["Address", "Name", "User"] : []), "Last command",
      ">Requests", ">Replies", ">Connected", ">Idle", ">Memory"];
    const cut = clients.count > clients.rows.length ? ` The list has the ${clients.rows.length} that have sent the most.` : "";
    return [
      note(`${format.counted(clients.count, "client")} on this server.${cut}`),
      !clients.detailed && needsPermission(page, "addresses, names and users", "CLIENT LIST"),
      table("Clients", columns, rows, filter.value ? "No client matches." : ""),
    ];
  }));
}

export const busiestKeys = (page) => follow(page, null, ({ busy_keys: keys }) => {
  if (!keys) return needsPermission(page, "the busiest keys", "MONITOR");
  const row = ({ database, key, length, rate }) => [
    key.length < length ? [show(key), "…"] : h("a", { href: link("key", { database, key }) }, show(key)),
    database, [h("meter", { value: rate / keys[0].rate, "aria-hidden": "true" }), format.rate(rate)],
  ];
  return [
    note("The last minute on this server, estimated from one command in 64."),
    table("Busiest keys", ["*Key", ">Database", ">Uses"], keys.map(row), "No key stands out."),
  ];
});
