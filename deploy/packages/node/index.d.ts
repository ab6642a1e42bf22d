/// <reference lib="esnext.disposable" />

/** The path of the program `aryavarth`. */
export const cliPath: string;
/** The path of the program `aryavarth-server`. */
export const serverPath: string;

export interface Options {
  /** Where the data is stored durably. Without it, the server never syncs and keeps nothing. */
  directory?: string;
  /** The port for clients, which defaults to a free one. */
  port?: number;
  /** Options of the server, such as `{ maxmemory: "1gb" }`. */
  settings?: Record<string, string | number>;
  /** How long the startup may take, in milliseconds. The default is two minutes. */
  timeout?: number;
}

/** A running server. It does not keep the event loop alive. */
export interface Server extends AsyncDisposable {
  readonly host: string;
  readonly port: number;
  readonly url: string;
  /**
   * Shuts the server down, or kills it after `timeout` milliseconds (two minutes by default).
   * Rejects with a `ServerError` if the server had failed or had to be killed.
   */
  stop(options?: { timeout?: number }): Promise<void>;
}

/** The server failed to start or to shut down. The message ends with the server's output. */
export class ServerError extends Error {
  readonly exitCode: number | null;
}

/** Starts a server on 127.0.0.1, which runs until it is stopped or this process ends. */
export function start(options?: Options): Promise<Server>;
