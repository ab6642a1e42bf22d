// node-redis: commands, scripts, transactions and messages with RESP2 and RESP3.
const { createClient, defineScript } = require('redis');
const { assert, url, waitFor, run } = require('./app');

run(async () => {
  for (const RESP of [2, 3]) {
    const client = createClient({ url, RESP, scripts: {
      add: defineScript({ NUMBER_OF_KEYS: 1, SCRIPT: "return redis.call('GET', KEYS[1]) + ARGV[1];",
        parseCommand(parser, key, n) { parser.pushKey(key); parser.push(n.toString()); },
        transformReply: (r) => r }) } });
    client.on('error', (e) => console.error(e));
    await client.connect();
    await client.set('key', '1');
    assert.equal(await client.add('key', 2), 3);
    await client.hSet('h', { a: '1', b: '2' });
    assert.deepEqual({ ...(await client.hGetAll('h')) }, { a: '1', b: '2' });
    await client.zAdd('z', [{ score: 1, value: 'a' }, { score: 2.5, value: 'b' }]);
    assert.deepEqual((await client.zRangeWithScores('z', 0, -1)).map((x) => x.score), [1, 2.5]);
    assert.deepEqual(await client.multi().set('x', '1').get('x').exec(), ['OK', '1']);
    const sub = client.duplicate();
    await sub.connect();
    const got = [];
    await sub.subscribe('c', (m) => got.push(m));
    await client.publish('c', 'hi');
    await waitFor('message', () => got[0] === 'hi');
    let keys = 0;
    for await (const batch of client.scanIterator({ COUNT: 10 })) keys += Array.isArray(batch) ? batch.length : 1;
    assert.equal(keys, 4);
    await client.xAdd('s', '*', { f: 'v' });
    assert.equal((await client.xRange('s', '-', '+'))[0].message.f, 'v');
    await client.flushDb();
    sub.destroy();
    client.destroy();
  }
});
