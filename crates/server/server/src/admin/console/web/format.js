// Numbers with their units. A missing number is a dash.

const short = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });

const known = (format) => (number) => (typeof number === "number" ? format(number) : "–");

const scaled = (step, units) => known((number) => {
  let unit = 0;
  for (; number >= 999.5 && unit < units.length - 1; unit++) number /= step;
  return short.format(number) + units[unit];
});

export const count = known((number) => number.toLocaleString("en"));
export const percent = known((number) => `${count(number)} %`);
export const size = scaled(1024, [" B", " KiB", " MiB", " GiB", " TiB"]);
export const rate = scaled(1000, ["/s", "k/s", "M/s"]);
export const flow = scaled(1024, [" B/s", " KiB/s", " MiB/s", " GiB/s"]);
export const micros = scaled(1000, [" µs", " ms", " s"]);

export const span = known((seconds) => {
  const parts = [[86400, "d", Infinity], [3600, "h", 24], [60, "min", 60], [1, "s", 60]]
    .map(([length, unit, most]) => [Math.floor(seconds / length) % most, unit]);
  const first = parts.findIndex(([number]) => number > 0);
  const shown = first < 0 ? [[0, "s"]] : parts.slice(first, first + 2).filter(([number]) => number > 0);
  return shown.map((part) => part.join(" ")).join(" ");
});

export const counted = (number, noun) => `${count(number)} ${noun}${number === 1 ? "" : "s"}`;

// The reply of PTTL.
export const expiry = (millis) => (millis === -1 ? "never" : millis >= 0 ? `in ${span(millis / 1000)}` : "–");

export const time = (seconds) => new Date(seconds * 1000).toLocaleTimeString("en-GB");

export const date = (seconds) => new Date(seconds * 1000).toLocaleString("sv-SE");
