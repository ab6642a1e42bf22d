// The search for keys.

import { readEach } from "./api.js";
import { fromText, show } from "./bytes.js";
import { badge, button, field, h, link, select, table, update } from "./dom.js";
import * as format from "./format.js";
import { createKey } from "./key.js";
import { needsLogin, needsPermission } from "./login.js";
import { scan } from "./scan.js";
import { TYPES } from "./types.js";

const PAGE = 100;
// Calls of SCAN for one click, if few keys match.
const SCANS_AT_ONCE = 200;

export const databases = (page, chosen) => select([...Array(page.session.databases).keys()], chosen);

async function rows(database, keys) {
  const commands = keys.flatMap((key) => [["TYPE", key], ["MEMORY", "USAGE", key], ["PTTL", key]]);
  const replies = await readEach(database, commands);
  return keys.map((key, at) => {
    const [type, size, millis] = replies.slice(3 * at, 3 * at + 3);
    const kind = type.error ? badge(type.error.startsWith("NOPERM") ? "no permission" : "unavailable", "warn") : badge(type);
    return [h("a", { href: link("key", { database, key }) }, show(key)), kind, format.size(size), format.expiry(millis)];
  });
}

function results(page, query) {
  const walk = scan(page.session, query);
  const [seen, waiting, shown] = [new Set(), [], []];
  const [list, progress] = [h("div"), h("p", { class: "note", role: "status" })];
  const more = button("Show more", () => page.attempt(load), { hidden: true });
  let isLoading = false;

  async function load() {
    if (isLoading) return;
    isLoading = true;
    update(progress, "Searching…");
    try {
      for (let calls = 0; calls < SCANS_AT_ONCE && waiting.length < PAGE && !walk.isDone() && page.isOpen(); calls++) {
        waiting.push(...(await walk.next()).filter((key) => !seen.has(key) && seen.add(key)));
      }
      const keys = waiting.sort().slice(0, PAGE);
      shown.push(...await rows(query.database, keys));
      waiting.splice(0, keys.length);
    } finally {
      isLoading = false;
      more.hidden = walk.isDone() && waiting.length === 0;
      update(list, table("Keys", ["*Key", "Type", ">Size", ">Expires"], shown, ""));
      update(progress, `${format.counted(shown.length, "key")} found${more.hidden ? "" : " so far"}.`);
    }
  }

  page.attempt(load);
  return [progress, list, more];
}

export function keys(page) {
  if (page.session.user === null) return page.show("Keys", needsPermission(page, "keys"));
  const { database = "0", text = "", type = "all" } = page.parameters;
  const controls = {
    text: h("input", { id: "search", type: "search", value: text, placeholder: "text, or a pattern such as user:*", autocapitalize: "none", spellcheck: "false" }),
    type: select(["all", ...Object.keys(TYPES)], type),
    database: databases(page, database),
  };
  const onsubmit = (event) => {
    event.preventDefault();
    page.go(link("keys", Object.entries(controls).map(([name, control]) => [name, control.value])), "#search");
  };
  const pattern = fromText(/[*?[\\]/.test(text) ? text : text ? `*${text}*` : "*");
  const create = () => createKey(page, Number(controls.database.value));
  page.show("Keys",
    h("form", { class: "toolbar", role: "search", onsubmit },
      field("Name", controls.text), field("Type", controls.type), field("Database", controls.database),
      h("button", { class: "primary" }, "Search"), page.session.logged_in && button("New key", create)),
    !page.session.logged_in && needsLogin(),
    results(page, { database: Number(database), pattern, type: type === "all" ? null : type }));
}
