// Shows a value that is JSON with indentation. Only white space changes: the text of each number and
// string, the order of the keys, and repeated keys stay as they are stored.

import { show, showText } from "./bytes.js";
import { h } from "./dom.js";

const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|[{[]\s*[}\]]|[{}[\],:]|[^\s{}[\],:"]+/g;
// Deeper levels get no further indentation, which would grow with the square of the length.
const MAX_DEPTH = 32;
// Longer values get no colors, which need an element for each token.
const MAX_COLORED = 64 << 10;
// The longest value that is read as a whole, to be formatted.
export const MAX_JSON = 1 << 20;

export const beginsAsJson = (bytes) => /^[ \t\r\n]*[{[]/.test(bytes);

// Whether it is an object or an array.
export function isJson(bytes) {
  try {
    return beginsAsJson(bytes) && JSON.parse(bytes) !== null;
  } catch {
    return false;
  }
}

// The tokens, with white space between them. Each part is a text and its kind.
function parts(bytes) {
  const [tokens, found] = [bytes.match(TOKEN), []];
  let depth = 0;
  const line = () => `\n${"  ".repeat(Math.min(depth, MAX_DEPTH))}`;
  tokens.forEach((token, at) => {
    depth += { "{": 1, "[": 1, "}": -1, "]": -1 }[token] ?? 0;
    if (token === "{" || token === "[" || token === ",") found.push([token + line()]);
    else if (token === "}" || token === "]") found.push([line() + token]);
    else if (token === ":") found.push([": "]);
    else if (beginsAsJson(token)) found.push([token[0] + token.at(-1)]);
    else found.push([token, token[0] !== '"' ? "literal" : tokens[at + 1] === ":" ? "property" : "string"]);
  });
  return found;
}

export const indented = (bytes) => parts(bytes).map(([text]) => text).join("");

export function showJson(bytes) {
  const colored = ([text, kind]) => (kind ? h("span", { class: kind }, showText(text)) : text);
  return h("pre", { class: "bytes json" }, bytes.length > MAX_COLORED ? showText(indented(bytes)) : parts(bytes).map(colored));
}

// A value on one line. If it is JSON, a click shows all of it, formatted.
export function showValue(bytes, most) {
  if (!isJson(bytes)) return show(bytes, most);
  const ontoggle = ({ target }) => target.childElementCount === 1 && target.append(showJson(bytes));
  return h("details", { class: "value", ontoggle }, h("summary", { title: "Format this JSON" }, show(bytes, most)));
}
