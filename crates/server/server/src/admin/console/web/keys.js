// The search for keys.

import { readEach } from "./api.js";
import { fromText, show } from "./bytes.js";
import { deleteByPrefix } from "./deletion.js";
import { ask, badge, button, field, h, link, note, select, table, update } from "./dom.js";
import * as format from "./format.js";
import { createKey, editor } from "./key.js";
import { needsLogin, needsPermission } from "./login.js";
import { scan, toPattern, withPrefix } from "./scan.js";
import { tree } from "./tree.js";
import { TYPES } from "./types.js";

const PAGE = 100;
// Calls of SCAN for one click, if few keys match.
const SCANS_AT_ONCE = 200;

export const databases = (page, chosen) => select([...Array(page.session.databases).keys()], chosen);

// The type, size and expiry of each key.
export async function describe(database, keys) {
  const commands = keys.flatMap((key) => [["TYPE", key], ["MEMORY", "USAGE", key], ["PTTL", key]]);
  const replies = await readEach(database, commands);
  return keys.map((_, at) => {
    const [type, size, millis] = replies.slice(3 * at, 3 * at + 3);
    const kind = type.error ? badge(type.error.startsWith("NOPERM") ? "no permission" : "unavailable", "warn") : badge(type);
    return [kind, format.size(size), format.expiry(millis)];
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
      const name = (key) => h("a", { href: link("key", { database: query.database, key }) }, show(key));
      shown.push(...(await describe(query.database, keys)).map((cells, at) => [name(keys[at]), ...cells]));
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

async function askForDeletion(page, database, prefix) {
  const { content, values } = editor(["Prefix"], [prefix]);
  const check = async () => {
    if (values()[0] === "") throw new Error("Give a prefix. The console does not delete all keys at once.");
  };
  const hint = note("Each character stands for itself, also * and ?. The next step shows the keys, and deletes nothing yet.");
  if (!await ask({ title: "Delete by prefix", content: [content, hint], verb: "Preview" }, check)) return;
  if (await deleteByPrefix(page, database, values()[0])) page.go(location.hash);
}

export function keys(page) {
  if (page.session.user === null) return page.show("Keys", needsPermission(page, "keys"));
  const { database = "0", text = "", type = "all", view = "list", separator = ":", prefix = "" } = page.parameters;
  const controls = {
    text: h("input", { id: "search", type: "search", value: text, placeholder: "text, or a pattern such as user:*", autocapitalize: "none", spellcheck: "false" }),
    type: select(["all", ...Object.keys(TYPES)], type),
    database: databases(page, database),
    view: select(["list", "tree"], view),
    separator: h("input", { value: separator, size: 3, required: true, autocapitalize: "none" }),
  };
  const address = (kept) => link("keys", { ...Object.fromEntries(Object.entries(controls).map(([name, it]) => [name, it.value])), ...kept });
  // A text replaces the prefix of a folder.
  const search = (focus) => page.go(address(prefix && !controls.text.value ? { prefix } : {}), focus);
  const onsubmit = (event) => {
    event.preventDefault();
    search("#search");
  };
  controls.view.id = "view";
  controls.view.addEventListener("change", () => search("#view"));
  const pattern = prefix ? withPrefix(prefix) : toPattern(fromText(text));
  const query = { database: Number(database), pattern, type: type === "all" ? null : type };
  const chosen = () => Number(controls.database.value);
  page.show("Keys",
    h("form", { class: "toolbar", role: "search", onsubmit },
      field("Name", controls.text), field("Type", controls.type), field("Database", controls.database),
      field("View", controls.view), view === "tree" && field("Separator", controls.separator),
      h("button", { class: "primary" }, "Search"),
      page.session.logged_in && [button("New key", () => createKey(page, chosen())), button("Delete by prefix", () => askForDeletion(page, chosen(), prefix))]),
    !page.session.logged_in && needsLogin(),
    prefix !== "" && h("p", { class: "hint" }, "Keys that begin with ", show(prefix), " · ", h("a", { href: address() }, "All keys")),
    view === "tree" ? tree(page, query, prefix, fromText(separator || ":")) : results(page, query));
}
