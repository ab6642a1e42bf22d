// The busiest keys, and a search for the largest ones.

import { busiestKeys } from "./activity.js";
import { readEach } from "./api.js";
import { show } from "./bytes.js";
import { badge, button, field, h, link, table, update } from "./dom.js";
import * as format from "./format.js";
import { databases } from "./keys.js";
import { needsPermission } from "./login.js";
import { scan } from "./scan.js";

const SHOWN = 20;
// The search pauses after this many keys, so that a forgotten page does not load the server for hours.
const KEYS_AT_ONCE = 200_000;

// Measures the next keys, and keeps the largest.
async function advance(search) {
  const { database, walk } = search;
  // They stay until they are measured, so that an error loses none.
  const keys = (search.unmeasured ??= await walk.next());
  const sizes = await readEach(database, keys.map((key) => ["MEMORY", "USAGE", key]));
  const measured = keys.map((key, at) => ({ key, size: sizes[at] })).filter(({ size }) => typeof size === "number");
  const distinct = new Map([...search.largest, ...measured].map((entry) => [entry.key, entry]));
  const largest = [...distinct.values()].sort((a, b) => b.size - a.size).slice(0, SHOWN);
  const untyped = largest.filter(({ type }) => !type);
  const types = await readEach(database, untyped.map(({ key }) => ["TYPE", key]));
  untyped.forEach((entry, at) => (entry.type = types[at].error ? "unknown" : types[at]));
  search.refused += sizes.filter((size) => size?.error).length;
  search.measured += measured.length;
  Object.assign(search, { largest, unmeasured: null });
}

function largestKeys(page) {
  const [database, results] = [databases(page, 0), h("div")];
  const progress = h("p", { class: "note", role: "status" }, "The search reads the size of each key with MEMORY USAGE.");
  const toggle = button("Find largest keys", () => (search?.isRunning ? (search.isStopped = true) : resume()), { class: "primary" });
  let search;
  const isDone = () => search.walk.isDone() && !search.unmeasured;

  function draw(state) {
    const refused = search.refused > 0 ? ` The server refused to measure ${format.counted(search.refused, "key")}.` : "";
    update(progress, `${state} ${format.counted(search.measured, "key")} measured.${refused}`);
    const row = ({ key, type, size }) => [
      h("a", { href: link("key", { database: search.database, key }) }, show(key)), badge(type),
      [h("meter", { value: size / search.largest[0].size, "aria-hidden": "true" }), format.size(size)],
    ];
    update(results, table("Largest keys", ["*Key", "Type", ">Size"], search.largest.map(row), ""));
  }

  async function resume() {
    if (!search || isDone() || search.database !== Number(database.value)) {
      search = { database: Number(database.value), largest: [], measured: 0, refused: 0 };
      search.walk = scan(page.session, { database: search.database, pattern: "*" });
    }
    Object.assign(search, { isRunning: true, isStopped: false });
    [toggle.textContent, progress.ariaBusy] = ["Stop", "true"];
    const limit = search.measured + search.refused + KEYS_AT_ONCE;
    await page.attempt(async () => {
      while (!isDone() && !search.isStopped && page.isOpen() && search.measured + search.refused < limit) {
        draw("Searching:");
        await advance(search);
      }
    });
    search.isRunning = false;
    [toggle.textContent, progress.ariaBusy] = [isDone() ? "Find largest keys" : "Continue", "false"];
    draw(isDone() ? "Complete:" : "Paused:");
  }

  return [h("div", { class: "toolbar" }, field("Database", database), toggle), progress, results];
}

export function topKeys(page) {
  const largest = page.session.user === null ? needsPermission(page, "the largest keys") : largestKeys(page);
  page.show("Top keys", h("div", { class: "halves" },
    h("section", null, h("h2", null, "Largest"), largest),
    h("section", null, h("h2", null, "Busiest"), busiestKeys(page))));
}
