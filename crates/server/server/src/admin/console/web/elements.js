// Reads the value of a key, one page at a time, and searches among its elements.

import { readEach, run, TOO_LONG } from "./api.js";
import { beginsAsJson, isJson, MAX_JSON } from "./json.js";
import { toPattern } from "./scan.js";
import { STRING_PAGE } from "./types.js";

const PAGE = 100;
// A search reads this many elements with one command, and pauses after `SEARCHED_AT_ONCE`.
const SEARCH_COUNT = 500;
const SEARCHED_AT_ONCE = 100_000;

// Returns the rows, and the cursor of the next page or null. `text` is what to search for, in bytes.
export async function readPage({ database, key, kind, length }, cursor, text, isWanted) {
  if (!text) {
    const [reply] = await run(database, [kind.page(key, cursor, PAGE)]);
    return kind.parse(reply, cursor, length, PAGE);
  }
  // The server has no search for lists and streams.
  const { search = kind, contains } = kind;
  const matches = (row) => !contains || contains(row).some((it) => it.includes(text));
  const rows = [];
  let [count, searched] = [SEARCH_COUNT, 0];
  while (cursor !== null && rows.length < PAGE && searched < SEARCHED_AT_ONCE && isWanted()) {
    try {
      const [reply] = await run(database, [search.page(key, cursor, count, toPattern(text))]);
      const found = search.parse(reply, cursor, length, count);
      rows.push(...found.rows.filter(matches));
      [cursor, searched] = [found.next, searched + Math.max(count, PAGE)];
    } catch (error) {
      if (error.status !== TOO_LONG || count === 1) throw error;
      count = Math.ceil(count / 10);
    }
  }
  return { rows, next: cursor };
}

// The whole string if it is JSON, or null. `start` is its first page.
export async function readJson({ database, key, kind, length }, start) {
  if (!beginsAsJson(start) || length > MAX_JSON) return null;
  const others = Array.from({ length: Math.ceil(length / STRING_PAGE) - 1 }, (_, at) => kind.page(key, (at + 1) * STRING_PAGE));
  const whole = start + (await readEach(database, others)).join("");
  return whole.length === length && isJson(whole) ? whole : null;
}
