// ioredis, which listens to +switch-master.
// Repeats writes: that had no reply when the connection ended
const Redis = require('ioredis');
const { key, ioredisOptions, keepWriting, logError } = require('./app');

const client = new Redis({ ...ioredisOptions, failoverDetector: true }).on('error', logError);
keepWriting((number) => client.rpush(key, number));
