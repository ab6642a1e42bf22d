// BullMQ runs 1,000 jobs with retries and delays: see harness/jobs.py.
const { once } = require('node:events');
const { Queue, Worker } = require('bullmq');
const { assert, host, port, run, delayOf, runJob } = require('./app');

run(async () => {
  // All keys have the same hash tag, as Redis Cluster requires.
  const options = { connection: { host, port, maxRetriesPerRequest: null }, prefix: '{bull}' };
  const queue = new Queue('jobs', options);
  await queue.addBulk(Array.from({ length: 1000 }, (_, index) => {
    const delay = delayOf(index + 1);
    return {
      name: 'job',
      data: { number: index + 1, due: Date.now() + delay },
      opts: { delay, attempts: 2, backoff: { type: 'fixed', delay: 1000 } },
    };
  }));
  const work = async (job) => runJob(job.data.number, job.attemptsMade, job.data.due);
  const worker = new Worker('jobs', work, { ...options, concurrency: 4 });
  worker.on('error', (error) => console.error(error.message));

  await once(process.stdin.resume(), 'end');
  await worker.close();
  const { completed, ...others } = await queue.getJobCounts();
  const failed = (await queue.getFailed()).map((job) => `${job.data.number}: ${job.failedReason}`);
  const state = JSON.stringify({ completed, ...others, reasons: failed });
  assert.ok(completed === 1000 && Object.values(others).every((count) => count === 0), state);
});
