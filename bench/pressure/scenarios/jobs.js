// The producer and the worker of jobs.py:  node jobs.js RATE SENTINEL_PORT…
//
// It prints the number of acknowledged jobs after each. When its input ends, it adds no more, and ends when the queue is empty.
const { setTimeout: sleep } = require("node:timers/promises");
const { Queue, Worker } = require("bullmq");
const Redis = require("ioredis");

const [rate, ...ports] = process.argv.slice(2).map(Number);
const connection = { name: "mymaster", sentinels: ports.map((port) => ({ host: "127.0.0.1", port })), maxRetriesPerRequest: null };
const report = (error) => console.error(error.message);
const queue = new Queue("jobs", { connection }).on("error", report);
const results = new Redis(connection).on("error", report);

async function untilAcknowledged(request) {
  for (;;) {
    try {
      return await request();
    } catch (error) {
      report(error);
      await sleep(50);
    }
  }
}

async function work({ data, attemptsMade }) {
  if (data.number % 10 === 0 && attemptsMade === 0) throw new Error("the first attempt fails");
  await untilAcknowledged(() => results.setbit("done", data.number, 1));
}

function add(number) {
  const options = { jobId: `job-${number}`, delay: number % 10 === 1 ? 3000 : 0, attempts: 2, backoff: 1000, removeOnComplete: 1000 };
  return untilAcknowledged(() => queue.add("job", { number, text: "x".repeat(400) }, options));
}

async function main() {
  // A job stalls if the reply that hands it out is lost, and each failover can cause that.
  new Worker("jobs", work, { connection, concurrency: 10, maxStalledCount: 10 }).on("error", report);
  process.stdin.resume();
  for (let number = 0; !process.stdin.readableEnded; number++) {
    await Promise.all([add(number), sleep(1000 / rate)]);
    console.log(String(number + 1));
  }
  while (await untilAcknowledged(() => queue.getJobCountByTypes("waiting", "active", "delayed"))) await sleep(500);
  process.exit(0);
}

main();
