// Socket.IO: two servers joined by channels, with two kinds of clients.
const Redis = require('ioredis');
const { createClient } = require('redis');
const { createAdapter } = require('@socket.io/redis-adapter');
const check = require('./lib/sockets');
const { url, run } = require('./app');

run(async () => {
  await check(() => createAdapter(new Redis(url), new Redis(url)));
  const client = async () => { const c = createClient({ url }); await c.connect(); return c; };
  await check(async () => createAdapter(await client(), await client()));
});
