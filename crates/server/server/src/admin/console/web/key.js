// One key: its value, page by page, and the dialogs that change it.

import { change, checked, readEach, run } from "./api.js";
import { fromEscaped, fromText, isText, show, showLines, toEscaped, toText } from "./bytes.js";
import { documentEditor, MAX_EDITED, readDocument, replaceDocument, showDocument } from "./document.js";
import { announce, ask, button, facts, field, h, link, note, replace, select, showDialog, table, update } from "./dom.js";
import { readJson, readPage } from "./elements.js";
import * as format from "./format.js";
import { groupsOf } from "./groups.js";
import { showJson, showValue } from "./json.js";
import { needsLogin, needsPermission } from "./login.js";
import { DOCUMENT, STRING_PAGE, TYPES } from "./types.js";

const CHANGED = "Another client has changed this value. Reload it, and try again.";

// Inputs for bytes. Bytes that are not text are written as escapes.
export function editor(labels, values = labels.map(() => "")) {
  const escapes = h("input", { type: "checkbox", checked: !values.every(isText) });
  const inputs = values.map((value, at) => h("textarea",
    { rows: labels[at] === "Value" ? 6 : 1, autocapitalize: "none", spellcheck: "false" }));
  // Not as content, so that it is no part of the label.
  inputs.forEach((input, at) => (input.value = (escapes.checked ? toEscaped : toText)(values[at])));
  return {
    content: [inputs.map((input, at) => field(labels[at], input)), h("label", null, escapes, " Read \\xff and \\\\ as escapes")],
    values: () => inputs.map((input) => (escapes.checked ? fromEscaped : fromText)(input.value)),
  };
}

async function write(database, commands) {
  // Only SET and JSON.SET answer null: the condition is not met.
  if (checked(await change(database, commands)).includes(null)) throw new Error(CHANGED);
}

export async function createKey(page, database) {
  const [name, type] = [editor(["Name"]), select(Object.keys(TYPES).filter((it) => TYPES[it].add))];
  const mustBeNew = async () => {
    const [found] = await run(database, [["TYPE", name.values()[0]]]);
    if (found !== "none") throw new Error("A key of this name exists.");
  };
  if (!await ask({ title: "New key", content: [name.content, field("Type", type)], verb: "Next" }, mustBeNew)) return;
  const [[key], kind] = [name.values(), TYPES[type.value]];
  const first = type.value === DOCUMENT ? documentEditor() : editor(kind.fields);
  const create = () => mustBeNew().then(() => write(database, kind.add(key, first.values()))).catch(first.explain);
  if (await ask({ title: [`New ${type.value} `, show(key, 60)], content: first.content, verb: "Create" }, create)) {
    announce("Key created.");
    page.go(link("key", { database, key }));
  }
}

// The only copy of a document that was written between the comparison and the change.
const showReplaced = (text) => showDialog(h("dialog", { "aria-labelledby": "replaced-title" }, h("form", { method: "dialog" },
  h("h2", { id: "replaced-title" }, "Another change was replaced"),
  h("p", null, "Your document is saved. In the same moment, another client had written this one:"),
  h("div", { class: "preview" }, showDocument({ text }, true)), h("div", { class: "actions" }, h("button", null, "Close")))));

// The dialogs for a key. Each resolves to whether it has changed the key.
function dialogs(database, key, kind) {
  const changeRow = async (row, commands) => {
    if (kind.check && (await run(database, [kind.check(key, row)]))[0] !== row.at(-1)) throw new Error(CHANGED);
    await write(database, commands);
  };
  const deletion = (title, name) => ({ title, content: h("p", null, name), verb: "Delete", tone: "danger" });
  return {
    add() {
      const { content, values } = editor(kind.fields);
      return ask({ title: `Add ${kind.noun}`, content, verb: "Add" }, async () => write(database, kind.add(key, values())));
    },
    edit(row) {
      const { content, values } = editor(kind.fields.slice(-1), row.slice(-1));
      const title = row.length > 1 ? [`Edit ${kind.noun} `, show(row[0], 60)] : "Edit";
      return ask({ title, content, verb: "Save" }, async () => changeRow(row, kind.edit(key, row, values()[0])));
    },
    async editDocument(stored) {
      const { content, values, explain } = documentEditor(stored);
      let replaced = stored;
      const isSaved = await ask({ title: "Edit", content, verb: "Save" }, async () => {
        if ((await run(database, [["JSON.GET", key, "."]]))[0] !== stored) throw new Error(CHANGED);
        replaced = await replaceDocument(database, key, values()[0]).catch(explain);
        if (replaced === null) throw new Error(CHANGED);
      });
      if (replaced !== null && replaced !== stored) await showReplaced(replaced);
      return isSaved;
    },
    remove: (row) => ask(deletion(`Delete this ${kind.noun}?`, show(row[0])), () => changeRow(row, kind.remove(key, row))),
    removeKey: () => ask(deletion("Delete this key?", show(key)), () => write(database, [["DEL", key]])),
    expire(millis) {
      const seconds = h("input", { type: "number", min: 1, value: millis > 0 && Math.ceil(millis / 1000) });
      const content = field("Seconds from now; empty for never", seconds);
      return ask({ title: "Expiry", content, verb: "Save" },
        () => write(database, [seconds.value ? ["EXPIRE", key, seconds.value] : ["PERSIST", key]]));
    },
  };
}

const cell = (value) => (typeof value === "string" ? showValue(value, 1000)
  : value.map(([name, content]) => h("div", { class: "pair" }, show(name), h("span", { class: "note" }, " = "), showValue(content))));

export function key(page) {
  if (page.session.user === null) return page.show("Key", needsPermission(page, "keys"));
  const { key = "" } = page.parameters;
  const database = Number(page.parameters.database ?? 0);
  const mayChange = page.session.logged_in;
  const content = h("div", { class: "key" });
  // The cursors of all pages up to the current one, without the first.
  const cursors = [];
  const groups = h("div");
  const finder = h("input", { id: "search", type: "search", autocapitalize: "none", spellcheck: "false" });
  // `loads` counts the calls of `load`, so that only the newest one shows its result.
  let [searched, isRaw, loads, followsGroups] = ["", false, 0, false];
  page.show("Key", h("p", { class: "name" }, show(key, 1000)), content);

  // Reads the key again, and returns the focus to the button of the same name.
  async function reload() {
    const name = (element) => element.ariaLabel ?? element.textContent;
    const isFinding = document.activeElement === finder;
    const focused = !isFinding && content.contains(document.activeElement) && name(document.activeElement);
    await page.attempt(load);
    if (isFinding) finder.focus();
    if (focused && page.isOpen()) ([...content.querySelectorAll("button")].find((it) => name(it) === focused) ?? document.querySelector("h1")).focus();
  }

  const action = (text, dialog, done, attributes) => mayChange && button(text, async () => {
    if (!await dialog()) return;
    announce(done);
    await reload();
  }, attributes);

  const turn = (text, move, attributes) => button(text, () => {
    move();
    reload();
  }, attributes);

  function searchForm(label, placeholder, verb) {
    const onsubmit = (event) => {
      event.preventDefault();
      [searched, cursors.length] = [fromText(finder.value), 0];
      reload();
    };
    finder.placeholder = placeholder;
    return h("form", { class: "toolbar", role: "search", onsubmit }, field(label, finder), h("button", null, verb));
  }

  function searchResult(kind, rows, next) {
    const where = next !== null ? " so far: the search continues on the next page" : cursors.length > 0 ? " on this last page" : "";
    return h("p", { class: "note", role: "status" }, `${format.counted(rows.length, kind.noun)} found${where}.`);
  }

  function followGroups() {
    if (followsGroups) return;
    followsGroups = true;
    page.live(async () => groups.isConnected && update(groups, await groupsOf(database, key)));
  }

  function elements(kind, open, rows) {
    const actions = (row) => {
      const name = toText(row[0].slice(0, 60));
      const isShort = row.at(-1).length <= STRING_PAGE;
      return h("span", { class: "actions" },
        kind.edit && isShort && action("Edit", () => open.edit(row), "Saved.", { "aria-label": `Edit ${name}` }),
        action("Delete", () => open.remove(row), "Deleted.", { "aria-label": `Delete ${name}` }));
    };
    const columns = kind.columns.map((title) => ({ Index: title, Id: title, Score: ">Score" })[title] ?? `*${title}`);
    return table("Elements", [...columns, ...(mayChange && kind.remove ? [">Actions"] : [])],
      rows.map((row) => [...row.map(cell), ...(mayChange && kind.remove ? [actions(row)] : [])]), searched ? "" : "This page is empty.");
  }

  // The facts and the buttons of a key. `edit` is the button that changes its value.
  const head = ({ type, length, size, millis }, open, edit, isJson) => [
    facts([["Type", type], ...(length ? [["Length", length]] : []), ["Size", format.size(size)], ["Expires", format.expiry(millis)], ["Database", database]]),
    h("div", { class: "toolbar" }, edit, action("Set expiry", () => open.expire(millis), "Saved."), button("Reload", reload),
      isJson && turn("Format JSON", () => (isRaw = !isRaw), { "aria-pressed": `${!isRaw}` }),
      action("Delete key", open.removeKey, "Key deleted.", { class: "danger" })),
    !mayChange && needsLogin(),
  ];

  function documentPage(about, open, found, path) {
    const isShort = found.length <= MAX_EDITED;
    const edit = isShort && !path && Boolean(found.text) && action("Edit", () => open.editDocument(found.text), "Saved.", { class: "primary" });
    return [
      head({ ...about, length: format.counted(found.length, "byte") }, open, edit, true),
      mayChange && (isShort ? path !== "" && note("To edit the document, clear the path.")
        : note(`A document above ${format.size(MAX_EDITED)} cannot be edited here. In the prompt, JSON.SET changes a part of it.`)),
      searchForm("Path", "$.name or $.items[0:10]", "Show"), showDocument(found, !isRaw),
    ];
  }

  async function load() {
    const number = ++loads;
    const isWanted = () => number === loads && page.isOpen();
    const [type, millis, size] = await readEach(database, [["TYPE", key], ["PTTL", key], ["MEMORY", "USAGE", key]]);
    if (type.error) throw new Error(type.error);
    if (type === "none") {
      return replace(content, note("This key does not exist. ", h("a", { href: link("keys", { database }) }, "Search for keys")));
    }
    const [kind, value] = [TYPES[type], h("div")];
    const open = dialogs(database, key, kind);
    if (type === DOCUMENT) {
      const found = await readDocument(database, key, searched);
      return isWanted() && replace(content, documentPage({ type, size, millis }, open, found, searched));
    }
    const isSearchable = Boolean(kind.search ?? kind.contains);
    const text = isSearchable ? searched : "";
    const cursor = cursors.at(-1) ?? (text && kind.search ? kind.search : kind).first;
    const [length] = kind.length ? await run(database, [[kind.length, key]]) : [];
    const source = { database, key, kind, length };
    // The key can be deleted even if its value is too long for the console.
    const { rows, next } = !kind.page ? { next: null } : await readPage(source, cursor, text, isWanted).catch((error) => {
      value.append(h("p", { class: "error" }, error.message));
      return { next: null };
    });
    const json = rows && type === "string" && cursors.length === 0 && await readJson(source, rows[0][0]);
    if (!isWanted()) return;
    const isFormatted = Boolean(json) && !isRaw;
    if (rows && text) value.append(searchResult(kind, rows, next));
    if (rows) value.append(kind.columns ? elements(kind, open, rows) : isFormatted ? showJson(json) : showLines(rows[0][0]));
    const isWhole = rows && length <= STRING_PAGE;
    const edit = kind.columns ? Boolean(kind.add) && action(`Add ${kind.noun}`, open.add, "Added.", { class: "primary" })
      : isWhole && action("Edit", () => open.edit(rows[0]), "Saved.", { class: "primary" });
    replace(content,
      head({ type, length: kind.length && format.counted(length, kind.noun), size, millis }, open, edit, Boolean(json)),
      !kind.columns && length > STRING_PAGE && note(`A string above 64 KiB ${isFormatted ? "" : "is shown in pages, and "}cannot be edited here.`),
      type === "stream" && [h("h2", null, "Consumer groups"), groups, h("h2", null, "Messages")],
      isSearchable && searchForm(`Search ${kind.noun}s`, kind.search ? "text, or a pattern such as a*" : "text", "Search"),
      value,
      h("div", { class: "toolbar" }, cursors.length > 0 && turn("Previous page", () => cursors.pop()),
        next !== null && !isFormatted && turn("Next page", () => cursors.push(next))));
    if (type === "stream") followGroups();
  }

  page.attempt(load);
}
