// Express: sessions of visitors, kept by connect-redis.
const express = require('express');
const session = require('express-session');
const { RedisStore } = require('connect-redis');
const { createClient } = require('redis');
const { assert, url, run } = require('./app');

run(async () => {
  const client = createClient({ url });
  await client.connect();
  const store = new RedisStore({ client, prefix: 'myapp:', ttl: 100 });
  const app = express();
  app.use(session({ store, resave: false, saveUninitialized: false, secret: 'keyboard cat' }));
  app.get('/', (req, res) => { req.session.n = (req.session.n || 0) + 1; res.send(String(req.session.n)); });
  app.get('/out', (req, res) => req.session.destroy(() => res.send('bye')));
  const server = await new Promise((r) => { const s = app.listen(0, '127.0.0.1', () => r(s)); });
  const at = `http://127.0.0.1:${server.address().port}`;
  const first = await fetch(at);
  const headers = { cookie: first.headers.get('set-cookie').split(';')[0] };
  assert.equal(await first.text(), '1');
  assert.equal(await (await fetch(at, { headers })).text(), '2');
  assert.equal(await (await fetch(at)).text(), '1');
  const call = (name, ...args) => new Promise((ok, no) => store[name](...args, (e, v) => (e ? no(e) : ok(v))));
  assert.equal(await call('length'), 2);
  assert.equal((await call('all')).length, 2);
  const ttl = await client.ttl((await client.keys('myapp:*'))[0]);
  assert.ok(ttl > 90 && ttl <= 100);
  await fetch(`${at}/out`, { headers });
  assert.equal(await call('length'), 1);
  await call('clear');
  assert.equal(await call('length'), 0);
});
