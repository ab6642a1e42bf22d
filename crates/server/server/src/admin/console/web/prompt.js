// Runs typed commands, and shows their replies as redis-cli does. The server splits each line into words.

import { run, runLine, typedLines } from "./api.js";
import { fromText, showText } from "./bytes.js";
import { button, field, h, note } from "./dom.js";
import * as format from "./format.js";
import { isJson, showValue } from "./json.js";
import { databases } from "./keys.js";
import { needsPermission } from "./login.js";

// Lines of the history, commands on the page, and values and bytes of one reply.
const MAX_HISTORY = 200;
const MAX_ENTRIES = 100;
const MAX_VALUES = 2000;
const MAX_BYTES = 256 << 10;
// Such a line may have a password. The server refuses it, and the history does not keep it.
const SECRET = /^["']?(auth|hello|migrate|acl["']?\s+\S*setuser|config["']?\s+\S*set)\b/i;
const ESCAPES = { "\\": "\\\\", '"': '\\"', "\n": "\\n", "\r": "\\r", "\t": "\\t" };

const kind = (text) => h("span", { class: "note" }, text);
const failure = (text) => h("span", { class: "error" }, "(error) ", text);

function showBytes(bytes, isReport, left) {
  const shown = bytes.slice(0, left.bytes);
  const rest = shown.length < bytes.length && kind(` … ${bytes.length - shown.length} more bytes`);
  left.bytes -= shown.length;
  if (!rest && isJson(bytes)) return showValue(bytes, 1000);
  if (isReport) return h("span", null, showText(shown.replaceAll("\r\n", "\n").trimEnd()), rest);
  return h("span", null, '"', showText(shown.replace(/[\\"\n\r\t]/g, (it) => ESCAPES[it])), '"', rest);
}

// `left` counts down what the page still shows of a long reply.
function showReply(reply, isReport, left) {
  if (reply === null) return kind("(nil)");
  if (typeof reply === "string") return showBytes(reply, isReport, left);
  if (!Array.isArray(reply)) return reply.error ? failure(reply.error) : h("span", null, reply.integer && kind("(integer) "), reply.integer ?? reply.status);
  if (reply.length === 0) return kind("(empty array)");
  const items = [];
  while (items.length < reply.length && left.values-- > 0) items.push([kind(`${items.length + 1})`), showReply(reply[items.length], false, left)]);
  return h("div", { class: "array" }, items, items.length < reply.length && [kind("…"), kind(`${format.count(reply.length - items.length)} more`)]);
}

export function prompt(page) {
  if (page.session.user === null) return page.show("Prompt", needsPermission(page, "the prompt"));
  const database = databases(page, 0);
  const output = h("div", { class: "output bytes", role: "log", "aria-label": "Replies", tabindex: 0 });
  // Not an input, which would join pasted lines into one command.
  const input = h("textarea", { rows: 1, autocapitalize: "none", autocomplete: "off", spellcheck: "false", placeholder: 'SET greeting "hello world"' });
  const lines = typedLines.read();
  // The place in the history, and the text that was typed before the first step into it.
  let [place, draft, isRunning] = [lines.length, "", false];

  function write(text) {
    input.value = text;
    input.rows = Math.min(text.split("\n").length, 8);
  }

  // Each line has its own connection, so the page keeps the database.
  async function answer(line) {
    // Only a server without a password shows the prompt before a login. If that fails, reads still work.
    if (!page.session.logged_in) await page.logInWithoutPassword().catch(() => {});
    const [, chosen] = line.match(/^select\s+(\d+)$/i) ?? [];
    if (chosen === undefined) return runLine(Number(database.value), fromText(line));
    if (Number(chosen) >= page.session.databases) throw new Error("ERR DB index is out of range");
    // The request fails if the user may not select the database.
    await run(Number(chosen), []);
    database.value = Number(chosen);
    return { reply: { status: "OK" } };
  }

  // Resolves to whether the command has succeeded.
  async function execute(line) {
    const result = h("div", null, kind("…"));
    const shown = SECRET.test(line) ? `${line.split(/\s/)[0]} …` : line;
    output.append(h("div", { class: "entry" }, h("div", { class: "typed" }, kind(`${database.value}> `), shown), result));
    if (output.childElementCount > MAX_ENTRIES) output.firstChild.remove();
    if (shown === line && lines.at(-1) !== line) lines.push(line);
    lines.splice(0, lines.length - MAX_HISTORY);
    typedLines.write(lines);
    output.scrollTop = output.scrollHeight;
    const { reply, is_of_node: isOfNode } = await answer(line).catch((error) => ({ reply: { error: error.message } }));
    const isReport = /^(info|client\s+list|cluster\s+(info|nodes)|(memory|latency)\s+doctor)\b/i.test(line);
    const left = { values: MAX_VALUES, bytes: MAX_BYTES };
    result.replaceChildren(showReply(reply, isReport, left));
    // After LPOP or GETDEL, the reply is the only copy.
    const showAll = () => result.replaceChildren(showReply(reply, isReport, { values: Infinity, bytes: Infinity }));
    if (left.values < 0 || left.bytes === 0) result.append(button("Show all", showAll));
    if (isOfNode) result.append(note("Only the shards that this node leads. The page Keys searches all shards."));
    output.scrollTop = output.scrollHeight;
    return !reply?.error;
  }

  async function submit(event) {
    event.preventDefault();
    if (isRunning) return;
    const waiting = input.value.split("\n").map((line) => line.trim()).filter(Boolean);
    isRunning = true;
    write("");
    while (waiting.length > 0 && page.isOpen() && await execute(waiting.shift()));
    // The lines after an error have not run.
    if (waiting.length > 0) write([...waiting, input.value].join("\n").trim());
    [isRunning, place] = [false, lines.length];
  }

  input.addEventListener("input", () => (input.rows = Math.min(input.value.split("\n").length, 8)));
  input.addEventListener("keydown", (event) => {
    if (event.key === "Enter" && !event.shiftKey && !event.isComposing) return submit(event);
    const next = place + { ArrowUp: -1, ArrowDown: 1 }[event.key];
    if (!(next >= 0 && next <= lines.length) || input.value.includes("\n")) return;
    event.preventDefault();
    if (place === lines.length) draft = input.value;
    place = next;
    write(lines[place] ?? draft);
  });
  page.show("Prompt",
    note("Commands on keys and indexes, and reports such as INFO, with the quotes of redis-cli. The arrow keys recall earlier lines."),
    output,
    h("form", { class: "toolbar prompt", onsubmit: submit }, field("Command", input), field("Database", database),
      h("button", { class: "primary" }, "Run"), button("Clear", () => output.replaceChildren())));
  input.focus();
}
