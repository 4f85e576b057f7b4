// Posts requests over kept TCP connections, which takes a fraction of the CPU time of `fetch`.

import type { Socket } from "node:net";
import type { HttpResponse } from "./answers.js";
import { Deferred } from "./async.js";
import { type Parsed, ResponseParser } from "./response-parser.js";

type Net = typeof import("node:net");

/** Below the usual idle timeouts of servers, so that no request meets a closing connection. */
const IDLE_MS = 4_000;
/** How long a connection may take to open, and how long it is silent before TCP probes it. Both as in `fetch`. */
const CONNECT_MS = 10_000;
const PROBE_MS = 60_000;
/** The headers that `fetch` adds. Some firewalls refuse a request without them. */
const DEFAULT_HEADERS = "accept: */*\r\nuser-agent: node\r\n";

/** All connections read into this buffer, and are done with it before the next read. */
let readBuffer: Buffer | undefined;

export interface Posted {
  response: Promise<HttpResponse>;
  /** Closes the connection, and rejects `response`, unless that is complete. */
  abort: (reason: Error) => void;
}

/** The connections to one address. Each carries one request at a time. */
export class Connections {
  readonly #url: URL;
  readonly #pathPrefix: string;
  /** The last one has been idle for the shortest time. */
  #idle: Connection[] = [];
  #sweeper: NodeJS.Timeout | undefined;

  constructor(
    private readonly net: Net,
    private readonly address: string,
  ) {
    this.#url = new URL(address);
    this.#pathPrefix = this.#url.pathname.replace(/\/$/, "");
  }

  /** `path` and the values of `headers` must have only printable ASCII characters. */
  post(path: string, headers: Record<string, string>, body: string): Posted {
    let request = `POST ${this.#pathPrefix}${path} HTTP/1.1\r\nhost: ${this.#url.host}\r\n${DEFAULT_HEADERS}`;
    for (const [name, value] of Object.entries(headers)) request += `${name}: ${value}\r\n`;
    request += `content-length: ${Buffer.byteLength(body)}\r\n\r\n${body}`;
    const connection = this.#take();
    const parsed = connection.send(request);
    const response = parsed.promise.then(({ status, head, text, isReusable }): HttpResponse => {
      if (isReusable) this.#keep(connection, idleMsOf(head.get("keep-alive")));
      else connection.close();
      const ok = status < 300;
      return { ok, status, url: this.address + path, headers: head, body: null, text: () => Promise.resolve(text) };
    });
    const abort = (reason: Error) => {
      if (!parsed.isDone) connection.close(reason);
    };
    return { response, abort };
  }

  /** Closes the idle connections. */
  close(): void {
    clearTimeout(this.#sweeper);
    for (const connection of this.#idle.splice(0)) connection.close();
  }

  #take(): Connection {
    const now = performance.now();
    for (let connection; (connection = this.#idle.pop());) {
      if (now < connection.usableUntil) return connection;
      connection.close();
    }
    return new Connection(this.net, this.#url);
  }

  #keep(connection: Connection, idleMs: number): void {
    connection.idle(idleMs);
    this.#idle.push(connection);
    this.#sweeper ??= setTimeout(this.#sweep, IDLE_MS).unref();
  }

  readonly #sweep = (): void => {
    const now = performance.now();
    for (const connection of this.#idle) if (now >= connection.usableUntil) connection.close();
    this.#idle = this.#idle.filter(({ usableUntil }) => now < usableUntil);
    this.#sweeper = this.#idle.length ? setTimeout(this.#sweep, IDLE_MS).unref() : undefined;
  };
}

class Connection {
  /** Until when an idle connection may take a request. */
  usableUntil = Infinity;
  readonly #socket: Socket;
  #pending: { parser: ResponseParser; parsed: Deferred<Parsed> } | undefined;

  constructor(net: Net, { hostname, port }: URL) {
    const buffer = (readBuffer ??= Buffer.allocUnsafe(64 << 10));
    const callback = (length: number) => {
      this.#received(buffer.subarray(0, length));
      return true;
    };
    this.#socket = net
      .connect({
        host: hostname.replace(/^\[|\]$/g, ""),
        port: Number(port || 80),
        noDelay: true,
        keepAlive: true,
        keepAliveInitialDelay: PROBE_MS,
        timeout: CONNECT_MS,
        onread: { buffer, callback },
      })
      .once("connect", () => this.#socket.setTimeout(0))
      .on("timeout", () => this.close(new Error(`no connection within ${CONNECT_MS / 1000} s`)))
      .on("error", (error) => this.close(error))
      .on("end", () => this.#ended())
      .on("close", () => this.close());
  }

  send(request: string): Deferred<Parsed> {
    const parsed = new Deferred<Parsed>();
    this.#pending = { parser: new ResponseParser(), parsed };
    this.#socket.ref().write(request);
    return parsed;
  }

  /** An idle connection does not keep the process alive. */
  idle(ms: number): void {
    this.usableUntil = this.#socket.destroyed ? -Infinity : performance.now() + ms;
    this.#socket.unref();
  }

  close(reason?: unknown): void {
    this.usableUntil = -Infinity;
    this.#pending?.parsed.reject(reason ?? new Error("the other side has closed the connection"));
    this.#pending = undefined;
    this.#socket.destroy();
  }

  #received(bytes: Buffer): void {
    if (!this.#pending) {
      this.close();
      return;
    }
    try {
      this.#complete(this.#pending.parser.push(bytes));
    } catch (error) {
      this.close(error);
    }
  }

  #ended(): void {
    this.#complete(this.#pending?.parser.end());
    this.close();
  }

  #complete(parsed: Parsed | undefined): void {
    if (!parsed) return;
    // A server that responds before it has read the whole request, as with status 413, may not read the rest.
    if (this.#socket.writableLength) parsed.isReusable = false;
    this.#pending?.parsed.resolve(parsed);
    this.#pending = undefined;
  }
}

/** Returns how long a connection may stay idle, given the server's header `Keep-Alive`. */
function idleMsOf(keepAlive: string | null): number {
  const seconds = keepAlive && /timeout=(\d+)/.exec(keepAlive)?.[1];
  return seconds ? Math.min(IDLE_MS, 1000 * (Number(seconds) - 1)) : IDLE_MS;
}
