// Turns what a user has typed into the bytes of a vector.

import { run } from "./api.js";
import { fromText } from "./bytes.js";

const floatBits = (number) => new DataView(Float32Array.of(number).buffer).getUint32(0, true);

// Not all browsers have Float16Array.
function halfBits(number) {
  const exponent = Math.max(Math.floor(Math.log2(Math.abs(number))), -14);
  const bits = (exponent + 14) * 1024 + Math.round(Math.abs(number) / 2 ** (exponent - 10));
  return Math.min(bits, 0x7c00) | (number < 0 ? 0x8000 : 0);
}

function integers(Kind, numbers) {
  const converted = Kind.from(numbers);
  const wrong = numbers.find((number, at) => number !== converted[at]);
  if (wrong !== undefined) throw new Error(`${wrong} is no number of the field's type.`);
  return converted;
}

const ENCODERS = {
  FLOAT32: (numbers) => Float32Array.from(numbers),
  FLOAT64: (numbers) => Float64Array.from(numbers),
  FLOAT16: (numbers) => Uint16Array.from(numbers, halfBits),
  BFLOAT16: (numbers) => Uint16Array.from(numbers, (number) => (floatBits(number) + 0x8000) >>> 16),
  INT8: (numbers) => integers(Int8Array, numbers),
  UINT8: (numbers) => integers(Uint8Array, numbers),
};

// The first list of numbers, or null if the text is something else.
function parseNumbers(text) {
  const numbers = text.split("]")[0].split(/[\s,[]+/).filter(Boolean).map(Number);
  return numbers.length > 0 && numbers.every(Number.isFinite) ? numbers : null;
}

function encode(numbers, { options }) {
  if (numbers.length !== options.get("dim")) throw new Error(`The vector has ${numbers.length} numbers, and the field needs ${options.get("dim")}.`);
  return Array.from(new Uint8Array(ENCODERS[options.get("data_type")](numbers).buffer), (byte) => String.fromCharCode(byte)).join("");
}

// `text` has numbers, or names a key whose vector is taken.
export async function toVector(index, field, text) {
  const typed = parseNumbers(text);
  // A key may be named as a number.
  if (typed?.length > 1 || typed?.length === field.options.get("dim")) return encode(typed, field);
  const [stored] = await run(0, [[index.type === "JSON" ? "JSON.GET" : "HGET", fromText(text), field.source]]);
  const vector = stored && index.type === "JSON" ? parseNumbers(stored) : stored;
  if (!vector) throw new Error("The vector is neither a list of numbers nor a key that has this field.");
  return Array.isArray(vector) ? encode(vector, field) : vector;
}
