// node-redis, which listens to one Sentinel.
// Repeats writes: after it has found the master again
const { createSentinel } = require('redis');
const { sentinels, key, timeout, keepWriting, logError } = require('./app');

// The timeout ends an idle connection, too.
const options = () => ({ socket: { connectTimeout: timeout, socketTimeout: timeout }, pingInterval: timeout / 3 });
const sentinel = createSentinel({
  name: 'mymaster', sentinelRootNodes: sentinels, nodeClientOptions: options(), sentinelClientOptions: options(),
}).on('error', logError);
sentinel.connect().then(() => keepWriting((number) => sentinel.rPush(key, String(number))));
