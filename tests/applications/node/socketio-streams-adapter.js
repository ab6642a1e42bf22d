// Socket.IO: two servers joined by a stream.
const { createClient } = require('redis');
const { createAdapter } = require('@socket.io/redis-streams-adapter');
const check = require('./lib/sockets');
const { url, run } = require('./app');

run(async () => {
  await check(async () => { const c = createClient({ url }); await c.connect(); return createAdapter(c); });
});
