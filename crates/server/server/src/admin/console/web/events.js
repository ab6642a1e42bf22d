// What has happened on all nodes: elections, failures, moves.

import { get } from "./api.js";
import { badge, field, h, note, select, table, update } from "./dom.js";
import * as format from "./format.js";

const KINDS = { info: "change", good: "recovery", warn: "warning", bad: "failure" };
const MAX_NAMED = 12;

// Shard 0 is the meta group.
function named(numbers) {
  const shards = numbers.filter((shard) => shard !== 0);
  const list = shards.length > MAX_NAMED ? `${shards.length} shards` : `shard${shards.length > 1 ? "s" : ""} ${shards.join(", ")}`;
  return [shards.length > 0 && list, numbers.includes(0) && "the meta group"].filter(Boolean).join(" and ");
}

const sentence = ({ text, shards = [] }) => `${text} ${named(shards)}`.trim();

export const missingNodes = (nodes, what) => nodes.filter(({ problem }) => problem).map(({ id, problem }) =>
  h("p", { class: "hint" }, `Node ${id} ${problem}. Its newest ${what} are missing.`));

export function eventTable(events, isCluster, empty = "No events.") {
  const witnesses = (ids) => (ids.length > 5 ? `${ids.length} nodes` : `node${ids.length > 1 ? "s" : ""} ${ids.join(", ")}`);
  const row = (event) => [
    format.date(event.time / 1000), badge(KINDS[event.tone] ?? event.tone, event.tone), sentence(event),
    ...(isCluster ? [witnesses(event.seen_by)] : []),
  ];
  return table("Events", ["Time", "Kind", "*Event", ...(isCluster ? ["Seen by"] : [])], events.map(row), empty);
}

export function events(page) {
  const [kind, filter, list] = [select(["all", "problems"]), h("input", { type: "search" }), h("div")];
  const matches = (event) => (kind.value === "all" || event.tone !== "info") && sentence(event).includes(filter.value.toLowerCase());
  let answer;
  const draw = () => answer && update(list,
    missingNodes(answer.nodes, "events"),
    eventTable(answer.events.filter(matches), answer.nodes[0].id !== null, "No event matches."));
  page.show("Events",
    h("div", { class: "toolbar", oninput: draw }, field("Show", kind), field("Filter", filter)),
    note("The newest 500 events. A node keeps its events in memory, from its start on. The log has more detail."), list);
  page.live(async () => {
    answer = await get("api/events");
    draw();
  });
}
