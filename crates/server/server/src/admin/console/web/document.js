// A key with a JSON document. The page treats it as text: a number of JavaScript would round large integers.

import { change, checked, run } from "./api.js";
import { fromText, showLines, toJsonText } from "./bytes.js";
import { field, h, note } from "./dom.js";
import * as format from "./format.js";
import { indented, MAX_JSON, showJson } from "./json.js";

// With its indentation and escapes, the text must fit into a request.
export const MAX_EDITED = 256 << 10;

// The document, or the matches of a path. `text` is null if the document is too long.
export async function readDocument(database, key, path) {
  const [length] = await run(database, [["JSON.DEBUG", "MEMORY", key]]);
  if (!path && length > MAX_JSON) return { length, text: null };
  try {
    const [text] = await run(database, [["JSON.GET", key, path || "."]]);
    return { length, text: text ?? "" };
  } catch (error) {
    return { length, text: null, error };
  }
}

export function showDocument({ text, error }, isFormatted) {
  if (error) return h("p", { class: "error", role: "alert" }, error.message);
  if (text === null) return note(`A document above ${format.size(MAX_JSON)} is not shown as a whole. Give the path of a part.`);
  if (text.length > MAX_JSON) return note(`The matches have ${format.size(text.length)}. Give the path of a smaller part.`);
  return isFormatted && text ? showJson(text) : showLines(text);
}

// The server is the judge of the syntax. `explain` puts the cursor at the place of its error.
export function documentEditor(stored = "{}") {
  const input = h("textarea", { class: "document", rows: 16, autocapitalize: "none", spellcheck: "false" });
  input.value = toJsonText(indented(stored));
  input.setSelectionRange(0, 0);
  function explain(error) {
    const [, reason, line, bytes] = error.message.match(/^(.*) at line (\d+) column (\d+)$/) ?? [];
    const lines = input.value.split("\n");
    if (!reason || line > lines.length) throw error;
    // The server counts bytes, from 1.
    const before = new TextDecoder().decode(new TextEncoder().encode(lines[line - 1]).subarray(0, Math.max(bytes - 1, 0)), { stream: true });
    const at = [...lines.slice(0, line - 1), before].join("\n").length;
    // Browsers scroll to the cursor when the focus arrives, and not to a selection.
    input.blur();
    input.setSelectionRange(at, at);
    input.focus();
    input.setSelectionRange(at, at + 1);
    throw new Error(`Line ${line}, column ${[...before].length + 1}: ${reason}.`);
  }
  return { content: field("Document", input), values: () => [fromText(input.value)], explain };
}

// Replaces a document that was just compared. JSON.SET has no condition on the value, and WATCH ends
// with its request. So the transaction returns the document that it has replaced, or null if there was none.
export async function replaceDocument(database, key, text) {
  const replies = await change(database, [["MULTI"], ["JSON.GET", key, "."], ["JSON.SET", key, "$", text, "XX"], ["EXEC"]]);
  // For a user without permission for MULTI, the two commands have run by themselves.
  const results = replies[0].error ? replies.slice(1, 3) : checked(replies)[3];
  return checked(results)[0];
}
