// What the Node.js writers share. harness/failover.py describes a writer.
const { setTimeout: sleep } = require('node:timers/promises');

const sentinels = process.env.SENTINEL_PORTS.split(' ').map((port) => ({ host: '127.0.0.1', port: Number(port) }));
const key = process.env.KEY;
const timeout = process.env.TIMEOUT * 1000;

// For ioredis. Without `socketTimeout`, it waits for a frozen server for ever.
const ioredisOptions = {
  sentinels, name: 'mymaster', connectTimeout: timeout, socketTimeout: timeout, sentinelCommandTimeout: timeout,
};

async function keepWriting(write) {
  for (let number = 1; ; number += 1) {
    try {
      await write(number);
      console.log('ok', number);
    } catch (error) {
      console.log('error', number, error.message);
    }
    await sleep(process.env.PAUSE * 1000);
  }
}

const logError = (error) => console.error(error.message);

module.exports = { sentinels, key, timeout, ioredisOptions, keepWriting, logError };
