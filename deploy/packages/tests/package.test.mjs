// Tests the installed npm package. deploy/test-installation runs this file.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, mkdtempSync, readdirSync } from "node:fs";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { ServerError, start } from "aryavarth";
import { Queue, Worker } from "bullmq";
import Redis from "ioredis";

async function info(url, field) {
  const client = new Redis(url);
  const text = await client.info().finally(() => client.disconnect());
  return text.match(new RegExp(`^${field}:(.*)`, "m"))[1];
}

test("BullMQ runs a job that was queued before a crash", async () => {
  const directory = mkdtempSync("/tmp/jobs-");
  const first = await start({ directory });
  const connection = { host: first.host, port: first.port };
  const queue = new Queue("sums", { connection });
  await queue.add("add", [2, 3]);
  await queue.close();
  process.kill(await info(first.url, "process_id"), "SIGKILL");
  await assert.rejects(first.stop(), ServerError);

  const second = await start({ directory, port: first.port });
  const worker = new Worker("sums", async ({ data }) => data[0] + data[1], { connection });
  const [, sum] = await once(worker, "completed");
  await worker.close();
  await second.stop();
  assert.equal(sum, 5);
});

test("a temporary server takes settings and occupies its port", async () => {
  const server = await start({ settings: { requirepass: "-a@/ b" } });
  assert.match(await info(server.url, "aryavarth_durability"), /nothing is kept/);
  await assert.rejects(start({ port: server.port }), /cannot listen/);
  await server.stop();
  await server.stop();
});

test("a misplaced directory is refused", async () => {
  for (const options of ["data", { dir: "data" }, { directory: "" }, { settings: { dir: "d" } }]) {
    await assert.rejects(start(options), TypeError);
  }
});

test("a hung server is killed", async () => {
  const server = await start();
  process.kill(await info(server.url, "process_id"), "SIGSTOP");
  await assert.rejects(server.stop({ timeout: 100 }), ServerError);
});

for (const isKilled of [false, true]) {
  test(`an owner that ${isKilled ? "is killed" : "exits"} leaves nothing`, async () => {
    const scratch = mkdtempSync("/tmp/owner-");
    const program = `require("aryavarth").start().then(({ url }) => console.log(url));
      process.stdin.resume();`;
    const owner = spawn(process.execPath, ["-e", program], { env: { TMPDIR: scratch } });
    const [url] = await once(owner.stdout, "data");
    const server = `/proc/${await info(String(url).trim(), "process_id")}`;
    assert(existsSync(server) && readdirSync(scratch).length > 0);
    if (isKilled) owner.kill("SIGKILL");
    else owner.stdin.end();
    const deadline = Date.now() + 30_000;
    while (existsSync(server) || readdirSync(scratch).length > 0) {
      assert(Date.now() < deadline);
      await sleep(10);
    }
  });
}
