// BullMQ adds jobs. It listens to no events of Sentinel.
// Repeats writes: as ioredis does
const { Queue } = require('bullmq');
const { key, ioredisOptions, keepWriting, logError } = require('./app');

const queue = new Queue(key, { connection: ioredisOptions }).on('error', logError);
keepWriting((number) => queue.add(`number-${number}`, {}));
