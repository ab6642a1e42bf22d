// The continuous backup: its state, the times that can be restored, and the command that restores one.

import { get } from "./api.js";
import { badge, facts, field, h, note, svg, table, update } from "./dom.js";
import * as format from "./format.js";

const command = (text) => h("pre", { class: "bytes" }, text);
const quoted = (text) => `'${text.replaceAll("'", "'\\''")}'`;
// `restore` takes times in UTC, so this page shows no others.
const utc = (millis) => new Date(millis).toISOString().slice(0, 19).replace("T", " ");
// Only the whole seconds of a span are shown, so that each time on the page can be restored.
const firstSecond = ([start, end]) => Math.min(Math.ceil(start / 1000) * 1000, end);

const withoutBackups = () => [
  h("p", { class: "state" }, badge("no continuous backup", "warn")),
  h("p", null, "With the setting ", h("code", null, "backup-to"), ", the server writes its changes to a directory or to object storage, ",
    "and any moment of the last week can be restored:"),
  command("aryavarth serve --backup-to s3://BUCKET/PREFIX"),
  h("p", null, "This command makes one backup now. The server keeps no record of such backups:"),
  command("aryavarth --addr HOST:PORT backup DIRECTORY"),
];

// The restorable times from the oldest until the listing.
function bar(spans, now) {
  const [start, end] = [spans[0][0], Math.max(now, spans.at(-1)[1])];
  const x = (time) => (1000 * (time - start)) / Math.max(end - start, 1);
  return h("div", { class: "card spans", "aria-hidden": "true" },
    svg("svg", { viewBox: "0 0 1000 10", preserveAspectRatio: "none" },
      spans.map(([from, to]) => svg("rect", { x: x(from), width: Math.max(x(to) - x(from), 2), height: 10 }))),
    h("div", { class: "axis" }, h("span", null, utc(firstSecond(spans[0]))), h("span", null, utc(end))));
}

function details({ id, spans, fulls, full_count: count }, now) {
  const spanRow = (span) => [utc(firstSecond(span)), utc(span[1]), format.span((span[1] - span[0]) / 1000)];
  const hasShards = fulls.some(([, shard]) => shard > 1);
  const fullRow = ([time, shard, state]) => [utc(time), ...(hasShards ? [shard] : []), badge(state, state === "complete" ? "good" : "warn")];
  return [
    spans.length > 0 && bar(spans, now),
    spans.length > 1 && h("p", { class: "hint" }, "The backup has gaps. The times between these spans cannot be restored."),
    table(`Restorable times of ${id}`, ["From (UTC)", "To (UTC)", ">Length"], spans.toReversed().map(spanRow),
      "Nothing can be restored yet: that takes a complete full backup of all data, and its log."),
    h("details", null, h("summary", null, format.counted(count, "full backup"), count > fulls.length && `; the newest ${fulls.length}`),
      table(`Full backups of ${id}`, ["As of (UTC)", ...(hasShards ? ["Shard"] : []), "State"], fulls.map(fullRow), "")),
  ];
}

// The problems of this node, or of all nodes of its cluster.
function problemsOf(status) {
  const ofCluster = (status.cluster?.summary.problems ?? []).map(({ what }) => what).filter((what) => what.includes(": backup "));
  return ofCluster.length > 0 ? ofCluster : [status.backup?.problem].filter(Boolean);
}

function summary(backups, own, status) {
  const { listing, error } = backups;
  const problems = [...problemsOf(status), ...(error ? [`The storage cannot be listed: ${error}`] : [])];
  const [newest, full] = [own?.spans.at(-1), own?.fulls.find(([, , state]) => state === "complete")];
  // A node that is down reports no problem of its backup.
  const isBehind = newest && listing.time - newest[1] > (backups.lag_seconds + 1) * 1000;
  const state = problems.length > 0 || isBehind ? badge("not backed up", "bad")
    : newest ? badge("backed up", "good") : badge(listing ? "nothing restorable yet" : "reading the storage", "warn");
  const ago = (millis) => `${format.span(Math.max(listing.time - millis, 0) / 1000)} before the listing`;
  return [
    h("p", { class: "state" }, h("span", { role: "status" }, state),
      h("span", { class: "bytes" }, backups.url), listing && h("span", null, `listed at ${utc(listing.time)} UTC`)),
    h("ul", { class: "problems", "aria-label": "Problems", hidden: problems.length === 0 }, problems.map((it) => h("li", null, it))),
    facts([
      ["Restorable from", newest ? utc(firstSecond(own.spans[0])) : "–", `${own?.spans.length > 1 ? "with gaps; " : ""}kept for ${format.span(backups.keep_seconds)}`],
      ["Restorable to", newest ? utc(newest[1]) : "–", `${newest ? `${ago(newest[1])}; ` : ""}${format.span(backups.lag_seconds)} allowed`],
      ["Last full backup", full ? utc(full[0]) : "–", `every ${format.span(backups.every_seconds)}`],
    ]),
    note("Times are in UTC. They come from the names of the objects; ", h("code", null, "aryavarth backups URL"), " also checks their contents."),
    own && [h("h2", null, "Restorable times"), details(own, listing.time)],
  ];
}

function otherHistories({ histories, count, time }, own) {
  const others = histories.filter((it) => it !== own);
  return others.length > 0 && [
    h("h2", null, "Other histories"),
    note("Another store has written these to the same place, such as this server before it lost its disk.",
      count > histories.length && ` The storage has ${count} histories; the page shows the newest.`),
    others.map((it) => [h("h3", null, "History ", it.id), details(it, time)]),
  ];
}

// The command for a moment, or for the newest one. It prefers the history of this server.
function restoreCommand({ url, listing }, own, moment) {
  const time = moment ? Date.parse(`${moment}Z`) : null;
  const reaches = ({ spans }) => spans.some(([from, to]) => time === null || (from <= time && time <= to));
  const history = [own, ...listing.histories].find((it) => it && reaches(it));
  if (!history) return h("p", { class: "error" }, "This moment cannot be restored. Choose one of the restorable times.");
  return [
    history !== own && h("p", { class: "hint" }, `Only history ${history.id} has this moment. Another store has written it.`),
    command(["aryavarth --dir restored restore", url ? quoted(url) : "URL", listing.count > 1 && `--history ${history.id}`,
      time !== null && `--until ${new Date(time).toISOString().replace(".000", "")}`].filter(Boolean).join(" ")),
    note("The command creates a new store in the directory ", h("code", null, "restored"), ". It does not change this server.",
      !url && " To see the URL, log in as a user with permission for CONFIG GET."),
  ];
}

export function backups(page) {
  const [top, result, others] = [h("div", { class: "backups" }), h("div", { "aria-live": "polite" }), h("div")];
  const moment = h("input", { type: "datetime-local", step: 1, oninput: () => draw() });
  const restore = h("section", { hidden: true },
    h("h2", null, "Restore"), h("div", { class: "toolbar" }, field("Moment in UTC; empty for the newest", moment)), result);
  let [answer, status] = [];

  function draw() {
    if (answer === null) return update(top, withoutBackups());
    const { listing } = answer;
    const own = listing?.histories.find(({ id }) => id === listing.own);
    update(top, summary(answer, own, status));
    restore.hidden = !listing?.histories.some(({ spans }) => spans.length > 0);
    update(result, !restore.hidden && restoreCommand(answer, own, moment.value));
    update(others, listing && otherHistories(listing, own));
  }

  page.show("Backups", top, restore, others);
  page.live(async () => {
    [answer, status] = await Promise.all([get("api/backups"), get("status")]);
    draw();
  });
}
