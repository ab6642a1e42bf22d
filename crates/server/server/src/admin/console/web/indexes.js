// The search indexes: their definitions, their sizes, and the progress of those that are being built.

import { readEach } from "./api.js";
import { show } from "./bytes.js";
import { badge, facts, h, link, note, table, update } from "./dom.js";
import * as format from "./format.js";
import { needsPermission } from "./login.js";
import { pairs } from "./types.js";

// The most prefixes and fields in a row of the list.
const MAX_NAMED = 12;
const EXAMPLE = "FT.CREATE books ON JSON PREFIX 1 book: SCHEMA $.title AS title TEXT $.year AS year NUMERIC";
// These words of a field have a value. All others are flags.
const OPTIONS = new Set(["WEIGHT", "SEPARATOR", "algorithm", "data_type", "dim", "distance_metric", "M", "ef_construction"]);

const record = (list) => Object.fromEntries(pairs(list));
const keyLink = (key) => h("a", { href: link("key", { database: 0, key }) }, show(key));
const some = (items) => [
  items.slice(0, MAX_NAMED).map((item, at) => [at > 0 && ", ", item]), items.length > MAX_NAMED && ` and ${items.length - MAX_NAMED} more`,
];
const prefixes = (index) => (index.prefixes.includes("") ? "all keys" : some(index.prefixes.map((it) => show(it, 60))));

function parseField([, source, , name, , type, ...words]) {
  const options = new Map();
  while (words.length > 0) options.set(words[0], OPTIONS.has(words.shift()) ? words.shift() : null);
  return { source, name, type, options };
}

function parseInfo(reply) {
  if (reply.error) return reply;
  const info = record(reply);
  const [definition, errors] = [record(info.index_definition), record(info["Index Errors"])];
  // An incomplete index that is not being built lacks memory.
  if (Number(info.percent_indexed) < 1 && !Number(info.indexing)) return { error: errors["last indexing error"] };
  return {
    type: definition.key_type, prefixes: definition.prefixes, filter: definition.filter, fields: info.attributes.map(parseField),
    documents: info.num_docs, failures: info.hash_indexing_failures, memory: info.total_index_memory_sz_mb * 2 ** 20,
    failure: errors["last indexing error"], failedKey: errors["last indexing error key"],
  };
}

// All indexes. One that is being built has `percent`, unless the user has no permission for INFO.
export async function listIndexes() {
  const [names, report] = await readEach(0, [["FT._LIST"], ["INFO", "search"]]);
  if (names.error) throw new Error(names.error);
  // The report has the order of the list, and changes some characters of a name.
  const lines = report.error ? [] : [...report.matchAll(/^search_index\d+:(.*)$/gm)];
  const isEnabled = lines.length > 0 && /^search_indexing_enabled:1/m.test(report);
  return names.map((name, at) => {
    const status = lines.length === names.length ? record(lines[at][1].split(/[,=]/)) : {};
    const isBuilding = isEnabled && status.percent < 100 && status.too_large === "0" && status.failed === "0";
    return isBuilding ? { name, percent: Number(status.percent), memory: Number(status.memory) } : { name };
  });
}

// Adds the reply of FT.INFO, or an `error`. The command waits for a complete index, so the others are not asked.
export async function describeIndexes(all) {
  const complete = all.filter((index) => index.percent === undefined);
  const unanswered = (error) => complete.map(() => ({ error: `${error.message} An index may still be being built.` }));
  const replies = await readEach(0, complete.map(({ name }) => ["FT.INFO", name])).catch(unanswered);
  complete.forEach((index, at) => Object.assign(index, parseInfo(replies[at])));
  return all;
}

export function state({ percent, error, fields }) {
  if (percent !== undefined) return badge(`building: ${format.percent(percent)}`, "warn");
  if (error) return error.startsWith("NOPERM") ? badge("no permission", "warn") : badge("unavailable", "bad");
  return fields ? badge("ready", "good") : badge("reading…");
}

const lastFailure = (index) => index.failure !== "N/A" && [" The last error is of ", keyLink(index.failedKey), ": ", show(index.failure)];

const failures = (index) =>
  index.failures > 0 && [`${format.counted(index.failures, "key")} not indexed, as a value does not fit its field.`, lastFailure(index)];

// The facts and the schema of a complete index.
export function showIndex(index) {
  const options = (field) => [...field.options].map(([name, value]) => (value === null ? name : `${name} ${value}`)).join("  ");
  const row = (field) => [show(field.name), badge(field.type), show(field.source), options(field) && show(options(field))];
  return [
    facts([["Type", index.type], ["Prefixes", prefixes(index)], ...(index.filter ? [["Filter", show(index.filter)]] : []),
      ["Documents", format.count(index.documents)], ["Failures", format.count(index.failures)], ["Memory", format.size(index.memory)]]),
    index.failures > 0 && h("p", { class: "hint" }, failures(index)),
    h("details", null, h("summary", null, format.counted(index.fields.length, "field")),
      table("Fields", ["*Field", "Type", "*Source", "*Options"], index.fields.map(row), "")),
  ];
}

const emptyState = () => [
  h("p", null, "There is no index. An index finds hashes or JSON documents by their text, tags, numbers, places and vectors."),
  h("p", null, "Create one with a client, or in the ", h("a", { href: "#prompt" }, "prompt"), ":"),
  h("pre", { class: "bytes" }, EXAMPLE),
  note("It covers all keys of database 0 that begin with the prefix, and follows their changes."),
];

export function indexes(page) {
  if (page.session.user === null) return page.show("Search", needsPermission(page, "indexes"));
  const list = h("div", { class: "titled" });
  const row = (index) => [
    h("a", { href: link("index", { name: index.name }) }, show(index.name)), state(index), index.type ?? "–",
    index.fields ? prefixes(index) : "–", index.fields ? some(index.fields.map((it) => show(it.name, 60))) : "–",
    format.count(index.documents), format.count(index.failures), format.size(index.memory),
  ];
  const remark = (index) => {
    const text = index.error ? !index.error.startsWith("NOPERM") && index.error : failures(index);
    return text && h("p", { class: "hint" }, show(index.name, 60), ": ", text);
  };
  const paint = (all) => update(list, all.length === 0 ? emptyState() : [
    table("Indexes", ["*Index", "State", "Type", "*Prefixes", "*Fields", ">Documents", ">Failures", ">Memory"], all.map(row), ""),
    all.map(remark),
    note("Open an index to run a query.", page.session.sharded && " Documents and failures are those of all shards. Memory, progress and the last error are those of this node."),
  ]);
  page.show("Search", list);
  page.live(async () => {
    const all = await listIndexes();
    if (!list.hasChildNodes()) paint(all);
    paint(await describeIndexes(all));
  });
}
