// ioredis or node-redis, as the argument says: the calls that go to all masters.

const assert = require("node:assert/strict");

const port = Number(process.env.REDIS_PORT);
const KEYS = Array.from({ length: 300 }, (_, number) => `key${number}`).sort();
const LIBRARY = "#!lua name=numbers\nredis.register_function('read', function(keys) return redis.call('GET', keys[1]) end)";

const connect = {
  async ioredis() {
    const cluster = new (require("ioredis").Cluster)([{ host: "127.0.0.1", port }]);
    await new Promise((ready) => cluster.once("ready", ready));
    const masters = cluster.nodes("master").map((node) => (words) => node.call(...words));
    return { masters, send: (_, words) => cluster[words[0].toLowerCase()](...words.slice(1)) };
  },
  async "node-redis"() {
    const cluster = require("redis").createCluster({ rootNodes: [{ url: `redis://127.0.0.1:${port}` }], useReplicas: true });
    await cluster.connect();
    const masters = cluster.masters.map((node) => async (words) => (await cluster.nodeClient(node)).sendCommand(words));
    return { masters, send: (key, words) => cluster.sendCommand(key, false, words) };
  },
};

async function main() {
  const { masters, send } = await connect[process.argv[2]]();
  const toAll = (...words) => Promise.all(masters.map((master) => master(words)));
  assert.equal(masters.length, 3);
  await toAll("FLUSHALL");
  await Promise.all(KEYS.map((key) => send(key, ["SET", key, key])));
  assert.deepEqual((await toAll("KEYS", "*")).flat().sort(), KEYS);
  assert.equal((await toAll("DBSIZE")).reduce((sum, count) => sum + count), KEYS.length);

  await toAll("SCRIPT", "FLUSH");
  const [digest] = await toAll("SCRIPT", "LOAD", "return redis.call('GET', KEYS[1])");
  await toAll("FUNCTION", "LOAD", LIBRARY);
  for (const key of KEYS.slice(0, 20)) {
    assert.equal(await send(key, ["EVALSHA", digest, "1", key]), key);
    assert.equal(await send(key, ["FCALL", "read", "1", key]), key);
  }
  await toAll("FUNCTION", "DELETE", "numbers");

  await toAll("FLUSHALL");
  assert.ok((await Promise.all(KEYS.map((key) => send(key, ["EXISTS", key])))).every((count) => count === 0));
}

main().then(() => process.exit(0));
