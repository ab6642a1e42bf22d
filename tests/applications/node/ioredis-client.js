// ioredis: scripts, pipelines, transactions, messages, streams and scans.
// Not in a cluster: it uses keys of several slots together
const Redis = require('ioredis');
const { assert, url, waitFor, run } = require('./app');

run(async () => {
  const redis = new Redis(url);
  redis.defineCommand('myecho', { numberOfKeys: 2, lua: 'return {KEYS[1],KEYS[2],ARGV[1],ARGV[2]}' });
  assert.deepEqual(await redis.myecho('k1', 'k2', 'a1', 'a2'), ['k1', 'k2', 'a1', 'a2']);
  await redis.script('FLUSH');
  assert.deepEqual(await redis.myecho('k1', 'k2', 'a1', 'a2'), ['k1', 'k2', 'a1', 'a2']);
  assert.deepEqual(await redis.pipeline().set('foo', '1').myecho('a', 'b', 'c', 'd').get('foo').exec(),
    [[null, 'OK'], [null, ['a', 'b', 'c', 'd']], [null, '1']]);
  assert.deepEqual(await redis.multi().incr('n').incr('n').exec(), [[null, 1], [null, 2]]);
  const aborted = await redis.multi().set('foo').exec().catch((e) => e);
  assert.match(String(aborted), /EXECABORT/);

  const sub = new Redis(url);
  const got = [];
  sub.on('message', (c, m) => got.push([c, m]));
  sub.on('pmessage', (p, c, m) => got.push([p, c, m]));
  assert.equal(await sub.subscribe('news', 'music'), 2);
  assert.equal(await sub.psubscribe('n?ws'), 3);
  assert.equal(await redis.publish('news', 'hello'), 2);
  await waitFor('messages', () => got.length === 2);
  assert.deepEqual(got.sort((a, b) => a.length - b.length), [['news', 'hello'], ['n?ws', 'news', 'hello']]);

  const reader = new Redis(url);
  const pending = reader.xread('BLOCK', 10000, 'STREAMS', 'user-stream', '$');
  await new Promise((r) => setTimeout(r, 200));
  const id = await redis.xadd('user-stream', '*', 'name', 'John', 'age', '20');
  assert.deepEqual(await pending, [['user-stream', [[id, ['name', 'John', 'age', '20']]]]]);
  await redis.xgroup('CREATE', 'user-stream', 'g', '0');
  assert.equal((await redis.xreadgroup('GROUP', 'g', 'c', 'COUNT', 5, 'STREAMS', 'user-stream', '>'))[0][1].length, 1);
  assert.equal(await redis.xack('user-stream', 'g', id), 1);

  for (let i = 0; i < 1000; i++) redis.sadd('big', `m${i}`);
  const seen = new Set();
  for await (const keys of redis.sscanStream('big', { count: 100 })) keys.forEach((k) => seen.add(k));
  assert.equal(seen.size, 1000);
  const auto = new Redis(url, { enableAutoPipelining: true, keyPrefix: 'p:' });
  assert.deepEqual(await Promise.all([auto.set('a', 1), auto.get('a')]), ['OK', '1']);
  assert.equal(await redis.get('p:a'), '1');
  assert.deepEqual(await redis.hset('h', { a: 1 }).then(() => redis.hgetall('h')), { a: '1' });
  assert.deepEqual(await redis.getBuffer('foo'), Buffer.from('1'));
});
