// One index: a form for FT.SEARCH, and its results. The address has the query, so a link repeats it.

import { run, TOO_LONG } from "./api.js";
import { fromText, show, showText } from "./bytes.js";
import { field, h, link, note, replace, select, table, update } from "./dom.js";
import * as format from "./format.js";
import { describeIndexes, listIndexes, showIndex, state } from "./indexes.js";
import { showValue } from "./json.js";
import { needsPermission } from "./login.js";
import { pairs } from "./types.js";
import { toVector } from "./vectors.js";

const PAGE = 20;
const MAX_COLUMNS = 8;
const EXAMPLES = { TEXT: "word", TAG: "{tag}", NUMERIC: "[1 100]", GEO: "[13.4 52.5 10 km]" };

const vectorFields = (index) => index.fields.filter(({ type }) => type === "VECTOR");
const inQuery = ({ name }) => `@${name.replace(/[^\w\x80-\xff]/g, "\\$&")}`;

// A query for each type of field that the index has.
function examples(index) {
  const firsts = index.fields.filter((field, at) => index.fields.findIndex(({ type }) => type === field.type) === at);
  const example = (field) => (field.type === "VECTOR" ? `*=>[KNN 10 ${inQuery(field)} $vector]` : `${inQuery(field)}:${EXAMPLES[field.type]}`);
  return note("For example: ", ["*", ...firsts.map(example)].map((it, at) => [at > 0 && " · ", show(it)]));
}

async function search(index, { query, vector, dialect, sort, order, from }) {
  const options = ["LIMIT", from, PAGE, "DIALECT", dialect, ...(sort ? ["SORTBY", sort, order === "descending" ? "DESC" : "ASC"] : [])];
  const compared = vectorFields(index).find((it) => query.split(/[\s:[\]()]+/).includes(inQuery(it))) ?? vectorFields(index)[0];
  if (compared && vector && query.includes("$vector")) options.push("PARAMS", 2, "vector", await toVector(index, compared, vector));
  const ask = async (content) => (await run(0, [["FT.SEARCH", index.name, query, content, ...options]]))[0];
  try {
    const [total, ...words] = await ask("WITHSCORES");
    const hit = (_, at) => ({ key: words[3 * at], score: words[3 * at + 1], values: new Map(pairs(words[3 * at + 2] ?? [])) });
    return { total, hits: Array.from({ length: words.length / 3 }, hit) };
  } catch (error) {
    if (error.status !== TOO_LONG) throw error;
    const [total, ...keys] = await ask("NOCONTENT");
    return { total, hits: keys.map((key) => ({ key, values: new Map() })), isCut: true };
  }
}

function showHits(index, { total, hits, isCut }, from, address) {
  const names = [...new Set(hits.flatMap(({ values }) => [...values.keys()]))];
  const shown = names.slice(0, MAX_COLUMNS);
  const isVector = (name) => index.type === "HASH" && vectorFields(index).some((it) => it.source === name || it.name === name);
  const cell = (name, value) => {
    if (typeof value !== "string") return "";
    const kind = isVector(name) ? "vector" : value.includes("\0") && "binary";
    return kind ? h("span", { class: "note" }, `${kind}, ${format.size(value.length)}`) : showValue(value);
  };
  const row = ({ key, score, values }) => [
    h("a", { href: link("key", { database: 0, key }) }, show(key)), score === undefined ? "–" : `${Number(Number(score).toPrecision(4))}`,
    ...shown.map((name) => cell(name, values.get(name))),
  ];
  const title = (name) => (name === "$" ? "Document" : show(name, 40).textContent);
  const range = hits.length < total && hits.length > 0 ? ` These are ${format.count(from + 1)} to ${format.count(from + hits.length)}.` : "";
  return [
    h("p", { class: "note", role: "status" }, `${format.counted(total, "document")} found.${range}`,
      isCut && " They are too long to be shown together.",
      names.length > shown.length && ` The table has ${shown.length} of their ${format.count(names.length)} fields.`),
    h("div", { class: "results titled" }, table("Results", ["*Key", ">Score", ...shown.map((name) => `*${title(name)}`)], hits.map(row), "")),
    h("p", { class: "links" },
      from > 0 && h("a", { href: address(Math.max(from - PAGE, 0)) }, "Previous page"),
      from + PAGE < total && h("a", { href: address(from + PAGE) }, "Next page")),
  ];
}

// The offset of an error counts bytes. The mark covers the word that begins there.
function showError({ message }, query) {
  const [, offset] = message.match(/ at offset (\d+)/) ?? [];
  const [, word, rest] = query.slice(offset).match(/^(@?[\w\x80-\xff]+|[^]?)([^]*)$/);
  return [
    h("p", { class: "error", role: "alert" }, message),
    offset && h("pre", { class: "bytes" }, showText(query.slice(0, offset)), h("mark", null, word ? showText(word) : " "), showText(rest)),
  ];
}

function queryForm(page, index) {
  const { query = "*", vector = "", dialect = "2", sort = "", order = "ascending" } = page.parameters;
  const from = Math.max(Math.floor(page.parameters.from) || 0, 0);
  const text = (attributes) => h("input", { autocapitalize: "none", autocomplete: "off", spellcheck: "false", ...attributes });
  const option = ({ name }) => h("option", { value: name, selected: name === sort }, show(name, 40).textContent);
  const controls = {
    query: text({ id: "search", type: "search", value: query }),
    vector: text({ value: vector, placeholder: "numbers, or a key" }),
    sort: h("select", null, h("option", { value: "" }, "relevance"), index.fields.filter(({ type }) => type !== "VECTOR").map(option)),
    order: select(["ascending", "descending"], order),
    dialect: select([1, 2], dialect),
  };
  const enableOrder = () => (controls.order.disabled = controls.sort.value === "");
  controls.sort.addEventListener("change", enableOrder);
  enableOrder();
  const results = h("div");
  const bytes = () => fromText(controls.query.value.trim() || "*");
  // Counts the searches, so that only the newest one shows its result.
  let searches = 0;

  async function submit(start) {
    const [number, asked] = [++searches, bytes()];
    const values = Object.fromEntries(Object.entries(controls).map(([name, it]) => [name, it.value]));
    const address = (at) => link("index", { name: index.name, ...values, from: at });
    history.replaceState(null, "", address(start));
    replace(results, note("Searching…"));
    const shown = await search(index, { ...values, vector: values.vector.trim(), query: asked, from: start })
      .then((found) => showHits(index, found, start, address), (error) => showError(error, asked));
    if (number === searches) replace(results, shown);
  }

  const onsubmit = (event) => {
    event.preventDefault();
    submit(0);
  };
  submit(from);
  return [
    h("form", { class: "toolbar", role: "search", onsubmit }, field("Query", controls.query),
      vectorFields(index).length > 0 && field("$vector", controls.vector),
      field("Sort by", controls.sort), field("Order", controls.order), field("Dialect", controls.dialect), h("button", { class: "primary" }, "Search")),
    examples(index), results,
  ];
}

export function index(page) {
  if (page.session.user === null) return page.show("Index", needsPermission(page, "indexes"));
  const { name = "" } = page.parameters;
  const [about, query] = [h("div", { class: "key titled" }), h("div")];
  page.show("Index", h("p", { class: "name" }, show(name, 1000)), about, query);
  page.live(async () => {
    const [found] = await describeIndexes((await listIndexes()).filter((it) => it.name === name));
    if (!page.isOpen()) return;
    if (!found) return update(about, note("This index does not exist. ", h("a", { href: "#indexes" }, "All indexes")));
    if (!found.fields) return update(about, h("p", { class: "state" }, state(found), found.error ?? "It answers queries once it has read all keys."));
    update(about, showIndex(found));
    if (!query.hasChildNodes()) replace(query, queryForm(page, found));
  });
}
