// Deletes the keys that begin with a prefix. The user sees them first, and only those keys are deleted.

import { change } from "./api.js";
import { show } from "./bytes.js";
import { button, h, note, replace, showDialog, update } from "./dom.js";
import * as format from "./format.js";
import { scan, withPrefix } from "./scan.js";

// One preview ends at the first of these limits. The next one continues from there.
const MAX_KEYS = 100_000;
const MAX_BYTES = 32 << 20;
const MAX_SCANS = 2000;
const SHOWN = 100;
// Limits of one DEL.
const BATCH_KEYS = 250;
const BATCH_BYTES = 128 << 10;

const keyCount = (number) => format.counted(number, "key");

function firstBatch(keys) {
  const batch = [];
  let bytes = 0;
  for (const key of keys) {
    if (batch.length === BATCH_KEYS || (batch.length > 0 && bytes + key.length > BATCH_BYTES)) break;
    bytes += key.length;
    batch.push(key);
  }
  return batch;
}

// Returns how many keys were deleted, and for how many the user has no permission.
async function remove(database, keys) {
  const isRefused = (reply) => reply.error?.startsWith("NOPERM") && /access (a|the .*) key/.test(reply.error);
  let replies = await change(database, [["DEL", ...keys]]);
  // One forbidden key refuses the whole command.
  if (isRefused(replies[0])) replies = await change(database, keys.map((key) => ["DEL", key]));
  const failed = replies.find((reply) => reply.error && !isRefused(reply));
  if (failed) throw new Error(failed.error);
  return { deleted: replies.reduce((sum, reply) => sum + (reply.error ? 0 : reply), 0), refused: replies.filter(isRefused).length };
}

// Resolves when the dialog has closed, to whether a deletion was begun.
export async function deleteByPrefix(page, database, prefix) {
  const walk = scan(page.session, { database, pattern: withPrefix(prefix) });
  const [state, list, problem] = [h("p", { role: "status" }), h("ul", { class: "preview", tabindex: 0, "aria-label": "Keys to delete" }), h("p", { class: "error", role: "alert" })];
  // A double click on "Search further" must not confirm the deletion that follows it.
  const leave = button("Close", () => (isRunning ? (isStopped = true) : dialog.close()), { autofocus: true });
  const proceed = button("", (event) => event.detail < 2 && work(keys.size > 0 ? deleteKeys : findKeys));
  const dialog = h("dialog", { "aria-labelledby": "dialog-title" }, h("div", { class: "stack" },
    h("h2", { id: "dialog-title" }, "Delete keys that begin with ", show(prefix, 60)),
    note(`Database ${database}${page.session.sharded ? ", all shards" : ""}: all keys with this prefix, whatever the search on the page shows. A deletion cannot be undone.`),
    state, list, problem, h("div", { class: "actions" }, leave, proceed)));
  const [keys, total] = [new Set(), { deleted: 0, refused: 0 }];
  let [isRunning, isStopped, hasBegun] = [false, false, false];
  const goesOn = () => !isStopped && dialog.open && page.isOpen();

  async function findKeys() {
    for (let [calls, bytes] = [0, 0]; calls < MAX_SCANS && keys.size < MAX_KEYS && bytes < MAX_BYTES && !walk.isDone() && goesOn(); calls++) {
      update(state, `Searching: ${keyCount(keys.size)} found.`);
      for (const key of await walk.next()) {
        if (key.startsWith(prefix)) keys.add(key);
        bytes += key.length;
      }
    }
  }

  async function deleteKeys() {
    hasBegun = true;
    while (keys.size > 0 && goesOn()) {
      update(state, `Deleting: ${keyCount(total.deleted)} deleted, ${format.count(keys.size)} left.`);
      const batch = firstBatch(keys);
      const { deleted, refused } = await remove(database, batch);
      Object.assign(total, { deleted: total.deleted + deleted, refused: total.refused + refused });
      batch.forEach((key) => keys.delete(key));
    }
  }

  async function work(step) {
    [isRunning, isStopped, problem.textContent, leave.textContent, state.ariaBusy] = [true, false, "", "Stop", "true"];
    leave.focus();
    proceed.disabled = true;
    await step().catch((error) => (problem.textContent = error.message));
    [isRunning, proceed.disabled, state.ariaBusy] = [false, false, "false"];
    draw();
  }

  function draw() {
    update(state, [
      hasBegun && `${keyCount(total.deleted)} deleted.`,
      total.refused > 0 && `The user has no permission to delete ${keyCount(total.refused)}.`,
      (keys.size > 0 || !hasBegun) && `${keyCount(keys.size)} ${hasBegun ? "left" : "found"}.`,
      !walk.isDone() && "The search is not complete: there may be more.",
    ].filter(Boolean).join(" "));
    replace(list, [...keys].sort().slice(0, SHOWN).map((key) => h("li", null, show(key))),
      keys.size > SHOWN && h("li", { class: "note" }, `and ${format.count(keys.size - SHOWN)} more`));
    list.hidden = keys.size === 0;
    leave.textContent = hasBegun || keys.size === 0 ? "Close" : "Cancel";
    Object.assign(proceed, keys.size > 0 ? { textContent: `Delete ${keyCount(keys.size)}`, className: "danger" } : { textContent: "Search further", className: "" });
    proceed.hidden = keys.size === 0 && walk.isDone();
  }

  const closed = showDialog(dialog);
  list.hidden = proceed.hidden = true;
  work(findKeys);
  await closed;
  return hasBegun;
}
