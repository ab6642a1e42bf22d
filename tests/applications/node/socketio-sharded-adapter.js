// Socket.IO: two servers joined by shard channels.
// Not in a cluster: shard channels need a client for Redis Cluster
const { createClient } = require('redis');
const { createShardedAdapter } = require('@socket.io/redis-adapter');
const check = require('./lib/sockets');
const { url, run } = require('./app');

run(async () => {
  const client = async () => { const c = createClient({ url }); await c.connect(); return c; };
  await check(async () => createShardedAdapter(await client(), await client()));
});
