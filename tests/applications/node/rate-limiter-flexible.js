// rate-limiter-flexible: points, penalties, blocks and bursts.
const Redis = require('ioredis');
const { RateLimiterRedis, BurstyRateLimiter, RLWrapperBlackAndWhite } = require('rate-limiter-flexible');
const { assert, url, sleep, run } = require('./app');

run(async () => {
  const storeClient = new Redis(url, { enableOfflineQueue: false });
  await new Promise((r) => storeClient.once('ready', r));
  const limiter = new RateLimiterRedis({ storeClient, points: 5, duration: 1, keyPrefix: 'r' });
  const results = await Promise.allSettled(Array.from({ length: 8 }, () => limiter.consume('ann')));
  assert.equal(results.filter((r) => r.status === 'fulfilled').length, 5);
  const refused = results.find((r) => r.status === 'rejected').reason;
  assert.ok(refused.msBeforeNext > 0 && refused.msBeforeNext <= 1000, String(refused.msBeforeNext));
  await sleep(1100);
  assert.equal((await limiter.consume('ann', 2)).remainingPoints, 3);
  assert.equal((await limiter.penalty('ann', 1)).consumedPoints, 3);
  assert.equal((await limiter.reward('ann', 1)).consumedPoints, 2);
  assert.equal((await limiter.get('ann')).consumedPoints, 2);
  await limiter.block('bob', 10);
  await assert.rejects(limiter.consume('bob'), (e) => e.msBeforeNext > 8000);
  assert.equal(await limiter.delete('bob'), true);
  await limiter.consume('bob');
  const blocking = new RateLimiterRedis({ storeClient, points: 1, duration: 1, blockDuration: 5, keyPrefix: 'b' });
  await blocking.consume('x');
  await assert.rejects(blocking.consume('x'), (e) => e.msBeforeNext > 3000);
  const bursty = new BurstyRateLimiter(new RateLimiterRedis({ storeClient, points: 1, duration: 5, keyPrefix: 'm' }),
    new RateLimiterRedis({ storeClient, points: 2, duration: 5, keyPrefix: 'burst' }));
  for (let i = 0; i < 3; i++) await bursty.consume('y');
  await assert.rejects(bursty.consume('y'));
});
