// Redlock: locks on several keys, and mutual exclusion.
const Redis = require('ioredis');
const { default: Redlock, ResourceLockedError, ExecutionError } = require('redlock');
const { assert, url, sleep, run } = require('./app');

run(async () => {
  const redis = new Redis(url);
  const redlock = new Redlock([redis], { retryCount: 200, retryDelay: 20 });
  const once = new Redlock([redis], { retryCount: 0 });
  let lock = await redlock.acquire(['{seat}a', '{seat}b'], 5000);
  await assert.rejects(once.acquire(['{seat}b'], 1000), (e) => e instanceof ExecutionError || e instanceof ResourceLockedError);
  lock = await lock.extend(9000);
  assert.ok(await redis.pttl('{seat}a') > 5000);
  await lock.release();
  assert.equal(await redis.exists('{seat}a', '{seat}b'), 0);
  let inside = 0, most = 0, runs = 0;
  await Promise.all(Array.from({ length: 10 }, () => redlock.using(['c'], 3000, async () => {
    most = Math.max(most, ++inside);
    await sleep(10);
    inside--; runs++;
  })));
  assert.deepEqual([most, runs], [1, 10]);
});
