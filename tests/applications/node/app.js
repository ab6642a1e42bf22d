// What the Node.js applications share.
const assert = require('node:assert/strict');
const { appendFileSync } = require('node:fs');

const url = process.env.REDIS_URL;
const host = process.env.REDIS_HOST;
const port = Number(process.env.REDIS_PORT);

const sleep = (milliseconds) => new Promise((resolve) => setTimeout(resolve, milliseconds));

async function waitFor(what, condition, seconds = 60) {
  for (const end = Date.now() + seconds * 1000; Date.now() < end; await sleep(20)) {
    const value = await condition();
    if (value) return value;
  }
  throw new Error(`waited ${seconds} s for ${what}`);
}

function run(main) {
  process.exitCode = 1; // in case the process ends before `main` does, because nothing is pending
  main().then(() => process.exit(0), (error) => { console.error(error); process.exit(1); });
}

// Milliseconds to wait before a job; see harness/jobs.py.
const delayOf = (number) => (number % 10 === 1 ? 5000 : 0);

function runJob(number, earlierRuns, due) {
  appendFileSync(process.env.RUNS, `${number} ${earlierRuns}${Date.now() < due - 100 ? ' early' : ''}\n`);
  if (number % 10 === 0 && earlierRuns === 0) throw new Error('meant to fail');
}

module.exports = { assert, url, host, port, sleep, waitFor, run, delayOf, runJob };
