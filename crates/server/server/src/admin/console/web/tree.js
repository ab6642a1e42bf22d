// The keys of a search as a tree. A folder is a prefix that ends with the separator.

import { show } from "./bytes.js";
import { deleteByPrefix } from "./deletion.js";
import { button, h, link, replace, table, update } from "./dom.js";
import * as format from "./format.js";
import { describe } from "./keys.js";
import { scan } from "./scan.js";

// One click reads this many keys, or makes this many calls of SCAN.
const KEYS_AT_ONCE = 10_000;
const SCANS_AT_ONCE = 200;
// Rows of a folder for one click.
const PAGE = 100;
const MAX_INDENT = 12;

// The folders and then the keys directly below a prefix.
function children(keys, prefix, separator) {
  const [folders, leaves] = [new Map(), []];
  for (const key of keys) {
    const end = key.indexOf(separator, prefix.length);
    const folder = end < 0 ? null : key.slice(0, end + separator.length);
    if (folder === null) leaves.push({ key });
    else if (folders.has(folder)) folders.get(folder).keys.push(key);
    else folders.set(folder, { prefix: folder, keys: [key] });
  }
  return [...folders.values(), ...leaves];
}

// `root` is the prefix of all keys of the query.
export function tree(page, query, root, separator) {
  const [walk, found] = [scan(page.session, query), new Set()];
  // The number of rows of each open folder, and the cells that describe each key that was shown.
  const [opened, described] = [new Map([[root, PAGE]]), new Map()];
  const [list, progress] = [h("div", { class: "tree" }), h("p", { class: "note", role: "status" })];
  const more = button("Read more keys", () => page.attempt(load), { hidden: true });
  let sorted = [];

  const visible = (keys, parent, depth) => {
    const all = children(keys, parent, separator);
    const rows = all.slice(0, opened.get(parent)).flatMap((it) =>
      [{ ...it, parent, depth }, ...(it.keys && opened.has(it.prefix) ? visible(it.keys, it.prefix, depth + 1) : [])]);
    return all.length > opened.get(parent) ? [...rows, { parent, depth, hidden: all.length - opened.get(parent) }] : rows;
  };

  // The button keeps the focus, as `draw` finds it again by its id.
  const control = (id, content, act, attributes) => button(content, () => {
    act();
    page.attempt(draw);
  }, { "data-id": id, ...attributes });

  function folderRow({ prefix, keys, parent }) {
    const toggle = () => opened.delete(prefix) || opened.set(prefix, PAGE);
    const remove = async () => await deleteByPrefix(page, query.database, prefix) && page.go(location.hash);
    const count = `${walk.isDone() ? "" : "at least "}${format.counted(keys.length, "key")}`;
    return [
      [control(`folder ${encodeURIComponent(prefix)}`, show(prefix.slice(parent.length)), toggle, { class: "folder", "aria-expanded": `${opened.has(prefix)}` }),
        h("span", { class: "note" }, count)], "", "", "",
      h("span", { class: "actions" }, h("a", { href: link("keys", { ...page.parameters, text: "", prefix }) }, "Only these"),
        page.session.logged_in && button("Delete…", remove)),
    ];
  }

  function row(it) {
    const [name, ...others] = it.keys ? folderRow(it)
      : it.hidden ? [control(`more ${encodeURIComponent(it.parent)}`, `Show more (${format.count(it.hidden)} left)`, () => opened.set(it.parent, opened.get(it.parent) + PAGE)), "", "", "", ""]
        : [h("a", { class: "leaf", href: link("key", { database: query.database, key: it.key }) }, show(it.key.slice(it.parent.length) || it.key)),
          ...described.get(it.key) ?? ["", "", ""], ""];
    return [h("div", { class: "branch" }, Array.from({ length: Math.min(it.depth, MAX_INDENT) }, () => h("span", { class: "indent" })), name), ...others];
  }

  function render() {
    const [rows, focused] = [visible(sorted, root, 0), document.activeElement.dataset.id];
    replace(list, table("Keys", ["*Key", "Type", ">Size", ">Expires", ">Actions"], rows.map(row), ""));
    if (focused) [...list.querySelectorAll("button")].find((it) => it.dataset.id === focused)?.focus({ preventScroll: true });
    return rows;
  }

  async function draw() {
    const keys = render().map(({ key }) => key).filter((key) => key !== undefined && !described.has(key));
    if (keys.length === 0) return;
    (await describe(query.database, keys)).forEach((cells, at) => described.set(keys[at], cells));
    render();
  }

  async function load() {
    const enough = found.size + KEYS_AT_ONCE;
    more.hidden = true;
    update(progress, "Searching…");
    try {
      for (let calls = 0; calls < SCANS_AT_ONCE && found.size < enough && !walk.isDone() && page.isOpen(); calls++) {
        for (const key of await walk.next()) found.add(key);
      }
    } finally {
      [sorted, more.hidden] = [[...found].sort(), walk.isDone()];
      update(progress, `${format.counted(found.size, "key")} found${walk.isDone() ? "" : " so far"}.`);
      await draw();
    }
  }

  page.attempt(load);
  return [progress, list, more];
}
