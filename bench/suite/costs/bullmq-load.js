// The load of jobs.py for BullMQ.
const { Queue, Worker } = require("bullmq");

const PRODUCERS = 10;
const CONCURRENCY = 50;
const JOBS = Number(process.env.JOBS);
const { hostname, port } = new URL(process.env.REDIS_URL);
const connection = { host: hostname, port: Number(port) };

async function secondsOf(work) {
  const start = performance.now();
  await work();
  return (performance.now() - start) / 1000;
}

function enqueue(queue) {
  let next = 0;
  async function produce() {
    while (next < JOBS) await queue.add("send", { user: next++, text: "x".repeat(400) }, { removeOnComplete: 1000 });
  }
  return Promise.all(Array.from({ length: PRODUCERS }, produce));
}

function workOff() {
  let left = JOBS;
  const worker = new Worker("mail", async () => 1, { connection, concurrency: CONCURRENCY });
  return new Promise((resolve, reject) => worker.on("error", reject).on("completed", () => --left || resolve()));
}

async function main() {
  const queue = new Queue("mail", { connection });
  await queue.waitUntilReady();
  console.log(await secondsOf(() => enqueue(queue)), await secondsOf(workOff));
  process.exit(0);
}

main();
