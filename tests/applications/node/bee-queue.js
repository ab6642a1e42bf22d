// Bee-Queue: results, progress, retries and delays.
const Queue = require('bee-queue');
const { assert, host, port, waitFor, run } = require('./app');

run(async () => {
  const options = { redis: { host, port }, activateDelayedJobs: true, prefix: '{bee}' };
  const queue = new Queue('addition', options);
  const worker = new Queue('addition', options);
  worker.process(3, async (job) => {
    if (job.data.flaky && job.options.retries > 0) throw new Error('meant to fail');
    job.reportProgress(30);
    return job.data.x + job.data.y;
  });
  const results = {};
  let progress = 0;
  queue.on('job progress', () => progress++);
  queue.on('job succeeded', (id, r) => { results[id] = r; });
  await queue.ready();
  const ids = [];
  for (let i = 0; i < 10; i++) ids.push((await queue.createJob({ x: i, y: 1 }).save()).id);
  await waitFor('results', () => ids.every((id) => id in results));
  assert.deepEqual(ids.map((id) => results[id]), ids.map((_, i) => i + 1));
  const flaky = await queue.createJob({ x: 1, y: 1, flaky: true }).retries(2).backoff('fixed', 100).save();
  await waitFor('retries', () => results[flaky.id] === 2);
  const late = await queue.createJob({ x: 5, y: 5 }).delayUntil(Date.now() + 500).save();
  await waitFor('delayed', () => results[late.id] === 10);
  assert.ok(progress >= 10);
  assert.equal((await queue.checkHealth()).succeeded, 12);
});
