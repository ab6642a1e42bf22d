// BullMQ: flows, schedulers, priorities, retries, delays and rate limits.
const { Queue, Worker, QueueEvents, FlowProducer, UnrecoverableError } = require('bullmq');
const { assert, host, port, waitFor, run } = require('./app');

run(async () => {
  const options = { connection: { host, port, maxRetriesPerRequest: null }, prefix: '{bull}' };
  const queue = new Queue('paint', options);
  const events = new QueueEvents('paint', options);
  await events.waitUntilReady();
  const done = [];
  const worker = new Worker('paint', async (job) => {
    if (job.name === 'flaky' && job.attemptsMade < 2) throw new Error('meant to fail');
    if (job.name === 'bad') throw new UnrecoverableError('meant to fail');
    if (job.name === 'parent') return Object.values(await job.getChildrenValues()).reduce((a, b) => a + b, 0);
    await job.updateProgress(50);
    done.push(job.name);
    return job.data.n * 2;
  }, { ...options, concurrency: 4 });
  worker.on('error', (e) => console.error('worker', e));

  const jobs = await queue.addBulk(Array.from({ length: 20 }, (_, n) => ({ name: 'cars', data: { n } })));
  const results = await Promise.all(jobs.map((j) => j.waitUntilFinished(events, 30000)));
  assert.deepEqual(results, jobs.map((_, n) => n * 2));

  const start = Date.now();
  const delayed = await queue.add('delayed', { n: 4 }, { delay: 700 });
  assert.equal(await delayed.getState(), 'delayed');
  assert.equal(await delayed.waitUntilFinished(events, 30000), 8);
  assert.ok(Date.now() - start >= 650);

  const flaky = await queue.add('flaky', { n: 3 }, { attempts: 3, backoff: { type: 'exponential', delay: 100 } });
  assert.equal(await flaky.waitUntilFinished(events, 30000), 6);
  const bad = await queue.add('bad', {}, { attempts: 3 });
  await assert.rejects(bad.waitUntilFinished(events, 30000), /meant to fail/);
  assert.equal(await bad.getState(), 'failed');

  await queue.upsertJobScheduler('every', { every: 300 }, { name: 'repeat', data: { n: 1 } });
  await waitFor('three repeats', () => done.filter((n) => n === 'repeat').length >= 3);
  assert.equal((await queue.getJobSchedulers()).length, 1);
  assert.equal(await queue.removeJobScheduler('every'), true);

  const flow = new FlowProducer(options);
  const tree = await flow.add({ name: 'parent', queueName: 'paint',
    children: [1, 2, 3].map((n) => ({ name: 'child', data: { n }, queueName: 'paint' })) });
  assert.equal(await tree.job.waitUntilFinished(events, 30000), 12);

  await worker.pause();
  await queue.add('low', { n: 1 }, { priority: 10 });
  await queue.add('high', { n: 1 }, { priority: 1 });
  await queue.add('once', { n: 1 }, { jobId: 'same' });
  await queue.add('once', { n: 1 }, { jobId: 'same' });
  const counts = await queue.getJobCounts('prioritized', 'waiting', 'failed');
  assert.deepEqual([counts.prioritized, counts.waiting, counts.failed], [2, 1, 1]);
  worker.resume();
  await waitFor('the rest', async () => done.includes('low') && done.includes('high') && done.includes('once'));
  assert.ok(done.indexOf('high') < done.indexOf('low'));

  const limited = new Queue('limited', options);
  const times = [];
  const slow = new Worker('limited', async () => { times.push(Date.now()); }, { ...options, limiter: { max: 2, duration: 500 } });
  await limited.addBulk(Array.from({ length: 5 }, () => ({ name: 'x', data: {} })));
  await waitFor('limited jobs', () => times.length === 5);
  assert.ok(times[4] - times[0] >= 700, `limiter: ${times[4] - times[0]} ms`);
  assert.ok((await queue.clean(0, 1000, 'completed')).length > 20);
  await Promise.all([slow.close(), worker.close()]);
  await queue.obliterate({ force: true });
});
