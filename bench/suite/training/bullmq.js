// Trains on plain, delayed, prioritised and retried jobs. The worker starts with a backlog.
const { Queue, Worker } = require("bullmq");

const JOBS = Number(process.env.JOBS);
const { hostname, port } = new URL(process.env.REDIS_URL);
const connection = { host: hostname, port: Number(port) };
const VARIANTS = [{ delay: 20 }, { priority: 3 }, { attempts: 2 }, { removeOnComplete: true }];
const queue = new Queue("thumbnails", { connection, defaultJobOptions: { removeOnComplete: 600 } });
let added = 0;

function enqueueUpTo(count) {
  async function produce() {
    while (added < count) {
      const image = added++;
      await queue.add("resize", { image, path: "/albums/summer".repeat(image % 60) }, VARIANTS[image % 20]);
    }
  }
  return Promise.all(Array.from({ length: 6 }, produce));
}

async function resize(job) {
  if (job.attemptsMade + 1 < job.opts.attempts) throw new Error("try again");
  if (job.data.image % 10 === 0) await job.updateProgress(50);
  return { width: job.data.image };
}

async function main() {
  let left = JOBS;
  await enqueueUpTo(JOBS * 0.75);
  new Worker(queue.name, resize, { connection, concurrency: 24 }).on("completed", () => --left || process.exit(0));
  await enqueueUpTo(JOBS);
}

main();
