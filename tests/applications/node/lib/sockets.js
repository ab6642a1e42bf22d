// Two socket.io servers joined by an adapter, with a client on each.
const { createServer } = require('node:http');
const { Server } = require('socket.io');
const { io } = require('socket.io-client');
const { assert, waitFor, sleep } = require('../app');
module.exports = async function check(makeAdapter) {
  const sides = [];
  for (let i = 0; i < 2; i++) {
    const http = createServer();
    const server = new Server(http, { adapter: await makeAdapter() });
    server.on('connection', (s) => { s.join('room'); s.on('ask', (x, reply) => reply(x + i)); });
    await new Promise((r) => http.listen(0, '127.0.0.1', r));
    const client = io(`http://127.0.0.1:${http.address().port}`, { transports: ['websocket'] });
    const got = [];
    client.on('news', (m) => got.push(m));
    client.on('question', (reply) => reply(`answer ${i}`));
    await new Promise((r) => client.once('connect', r));
    sides.push({ server, client, got });
  }
  const [a, b] = sides;
  await waitFor('both servers to know each other', async () => (await a.server.fetchSockets().catch(() => [])).length === 2
    && (await b.server.fetchSockets().catch(() => [])).length === 2);
  a.server.emit('news', 'to all');
  b.server.to('room').emit('news', 'to room');
  a.server.to(b.client.id).emit('news', 'to one');
  await waitFor('crossing messages', () => a.got.length === 2 && b.got.length === 3);
  assert.deepEqual([...b.got].sort(), ['to all', 'to one', 'to room']);
  const answers = await a.server.timeout(10000).emitWithAck('question');
  assert.deepEqual(answers.sort(), ['answer 0', 'answer 1']);
  const received = new Promise((r) => b.server.on('between', r));
  a.server.serverSideEmit('between', 'servers');
  assert.equal(await received, 'servers');
  a.server.in(b.client.id).socketsJoin('vip');
  await waitFor('remote join', async () => (await a.server.in('vip').fetchSockets()).length === 1);
  a.server.in('vip').disconnectSockets();
  await waitFor('remote disconnect', () => !b.client.connected);
  for (const { server, client } of sides) {
    client.disconnect();
    await server.close();
  }
};
