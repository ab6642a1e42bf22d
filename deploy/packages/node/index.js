// Runs Aryavarth from a Node.js program. index.d.ts documents the API.
"use strict";

const { spawn } = require("node:child_process");
const { once } = require("node:events");
const fs = require("node:fs");
const { createServer } = require("node:net");
const { tmpdir } = require("node:os");
const { join } = require("node:path");
const { setTimeout: sleep } = require("node:timers/promises");

const cliPath = join(__dirname, "bin/aryavarth");
const serverPath = join(__dirname, "bin/aryavarth-server");

const HOST = "127.0.0.1";
const TIMEOUT = 120_000;
// The end of the banner, which a server with a text log prints once it accepts clients.
const READY = "Ctrl-C ends it.";
// The exit code for errors of the operating system, which include a port that is in use.
const IO_ERROR = 6;

class ServerError extends Error {
  constructor(message, exitCode = null) {
    super(message);
    this.name = "ServerError";
    this.exitCode = exitCode;
  }
}

/** A server process that runs under supervise.sh. */
class ServerProcess {
  #scratch = fs.mkdtempSync(join(tmpdir(), "aryavarth-"));
  #output = fs.openSync(join(this.#scratch, "output"), "a+");
  #child;

  constructor(settings) {
    const options = Object.entries({ dir: this.#scratch, ...settings });
    const command = [serverPath, ...options.map(([name, value]) => `--${name}=${value}`)];
    // These variables are meant for another server, or for the application's own service.
    const variables = Object.entries(process.env).filter(
      ([name]) => !name.startsWith("ARYAVARTH_") && name !== "NOTIFY_SOCKET",
    );
    this.#child = spawn("/bin/sh", [join(__dirname, "supervise.sh"), this.#scratch, ...command], {
      stdio: ["pipe", this.#output, this.#output],
      env: Object.fromEntries(variables),
      // Ctrl-C must not reach the server, which the application may need for its shutdown.
      detached: true,
    });
  }

  async waitUntilReady(timeout) {
    const deadline = performance.now() + timeout;
    try {
      await once(this.#child, "spawn");
      while (!this.#recentOutput().includes(READY)) {
        if (this.#hasExited()) throw this.#error("failed to start");
        if (performance.now() > deadline) throw this.#error(`was not ready after ${timeout} ms`);
        await sleep(10);
      }
    } catch (error) {
      // The reason for the failed startup is more useful than the outcome of the shutdown.
      await this.stop(1000).catch(() => {});
      throw error;
    }
    this.#child.unref();
  }

  async stop(timeout) {
    try {
      if (!this.#hasExited()) {
        this.#child.ref();
        this.#child.stdin.destroy();
        const timer = setTimeout(() => process.kill(-this.#child.pid, "SIGKILL"), timeout);
        await once(this.#child, "exit");
        clearTimeout(timer);
      }
      if (this.#child.exitCode !== 0) throw this.#error("did not shut down cleanly");
    } finally {
      fs.closeSync(this.#output);
      fs.rmSync(this.#scratch, { recursive: true, force: true });
    }
  }

  #hasExited() {
    return this.#child.exitCode !== null || this.#child.signalCode !== null;
  }

  #recentOutput() {
    const buffer = Buffer.alloc(65536);
    const position = Math.max(0, fs.fstatSync(this.#output).size - buffer.length);
    return buffer.toString("utf8", 0, fs.readSync(this.#output, buffer, { position }));
  }

  #error(problem) {
    const message = `aryavarth-server ${problem}:\n${this.#recentOutput()}`;
    return new ServerError(message, this.#child.exitCode);
  }
}

async function freePort() {
  const probe = createServer().listen({ port: 0, host: HOST, exclusive: true });
  await once(probe, "listening");
  const { port } = probe.address();
  await once(probe.close(), "close");
  return port;
}

async function startOn(port, settings, timeout) {
  const defaults = { "admin-address": "", "log-format": "text" };
  const server = new ServerProcess({ ...defaults, ...settings, bind: HOST, port });
  await server.waitUntilReady(timeout);
  const password = encodeURIComponent(settings.requirepass ?? "");
  const url = `redis://${password && `:${password}@`}${HOST}:${port}`;
  let stopped;
  const stop = (options) => (stopped ??= server.stop(options?.timeout ?? TIMEOUT));
  return { host: HOST, port, url, stop, [Symbol.asyncDispose]: stop };
}

async function start(options = {}) {
  const { directory, port, settings = {}, timeout = TIMEOUT, ...unknown } = options;
  // A misspelled `directory` must not silently start a server that keeps nothing.
  if (typeof options !== "object" || Object.keys(unknown).length > 0) {
    throw new TypeError("start() takes an object with directory, port, settings and timeout");
  }
  for (const name of ["addr", "bind", "dir", "log-format", "port"]) {
    if (name in settings) {
      throw new TypeError(`${name} cannot be in settings, because start() sets it`);
    }
  }
  if (directory !== undefined && (typeof directory !== "string" || directory === "")) {
    throw new TypeError("directory is not a path; omit it for a temporary server");
  }
  const storage = directory ? { dir: directory } : { save: "", appendonly: "no" };
  // Another process can take a free port before the server listens on it.
  for (let retries = port ? 0 : 3; ; retries--) {
    try {
      return await startOn(port || (await freePort()), { ...storage, ...settings }, timeout);
    } catch (error) {
      if (error.exitCode !== IO_ERROR || retries === 0) throw error;
    }
  }
}

module.exports = { cliPath, serverPath, ServerError, start };
