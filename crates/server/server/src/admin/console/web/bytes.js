// Keys and values are bytes: strings in which each character is one byte, as in the JSON of the server.

import { h } from "./dom.js";

// A well-formed character of UTF-8, or else one byte.
const CHARACTER = new RegExp([
  "[\\xc2-\\xdf][\\x80-\\xbf]",
  "(?:\\xe0[\\xa0-\\xbf]|\\xed[\\x80-\\x9f]|[\\xe1-\\xec\\xee\\xef][\\x80-\\xbf])[\\x80-\\xbf]",
  "(?:\\xf0[\\x90-\\xbf]|\\xf4[\\x80-\\x8f]|[\\xf1-\\xf3][\\x80-\\xbf])[\\x80-\\xbf]{2}",
  "[^]",
].join("|"), "g");
// Characters that are invisible, or that change the order of the text around them.
const HIDDEN = /[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/u;

const hex = (bytes) => bytes.replace(/[^]/g, (it) => `\\x${it.charCodeAt(0).toString(16).padStart(2, "0")}`);

// Splits bytes into runs of readable text, and of escapes for all other bytes.
function runs(bytes, allowed) {
  if (/^[ -~]+$/.test(bytes)) return [{ isEscape: false, text: bytes }];
  const found = [];
  for (const [part] of bytes.matchAll(CHARACTER)) {
    const character = part.length > 1 ? decodeURIComponent(hex(part).replaceAll("\\x", "%")) : part;
    const isInvalid = part.length === 1 && part > "\x7f";
    const isEscape = isInvalid || (HIDDEN.test(character) && !allowed.includes(character));
    const text = isEscape ? hex(part) : character;
    if (found.at(-1)?.isEscape === isEscape) found.at(-1).text += text;
    else found.push({ isEscape, text });
  }
  return found;
}

const marked = (found) => found.map((run) => (run.isEscape ? h("span", { class: "escape" }, run.text) : run.text));

// The first bytes on one line.
export function show(bytes, most = 200) {
  const rest = bytes.length > most && h("span", { class: "escape" }, `… ${bytes.length - most} more bytes`);
  const empty = bytes === "" && h("span", { class: "escape" }, "(empty)");
  return h("bdi", { class: "bytes" }, marked(runs(bytes.slice(0, most), "")), rest, empty);
}

export const showText = (bytes) => marked(runs(bytes, "\n\t"));

export const showLines = (bytes) => h("pre", { class: "bytes" }, showText(bytes));

export const isText = (bytes) => runs(bytes, "\n\t").every((run) => !run.isEscape);

export const toText = (bytes) => runs(bytes, "\n\t").map((run) => run.text).join("");

// JSON with its own escapes for invisible characters, which only its strings can have.
export const toJsonText = (bytes) => new TextDecoder().decode(Uint8Array.from(bytes, (it) => it.charCodeAt(0)))
  .replace(new RegExp(`(?!\\n)${HIDDEN.source}`, "gu"), (it) => it.replace(/[^]/g, (unit) => `\\u${unit.charCodeAt(0).toString(16).padStart(4, "0")}`));

export const fromText = (text) =>
  Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join("");

export const toEscaped = (bytes) => toText(bytes.replaceAll("\\", "\\\\"));

export const fromEscaped = (text) => fromText(text).replace(/\\(x[0-9a-f]{2}|\\)?/gi, (_, escape) => {
  if (!escape) throw new Error("A backslash must begin an escape such as \\xff or \\\\.");
  return escape === "\\" ? "\\" : String.fromCharCode(parseInt(escape.slice(1), 16));
});
