// Runs a real broker for tests and examples.

import { tmpdir } from "node:os";
import { connect, createServer } from "node:net";
import { type ChildProcess, execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtemp, rm } from "node:fs/promises";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { DanubeError } from "./errors.js";
import { endsWithin } from "./processes/deadline.js";

const LOG_LEN_MAX = 16 << 10;
const START_MS = 120_000;
const KILL_MS = 60_000;

/**
 * Reserves a free port by leaving it in TIME_WAIT. For about a minute, the system then gives it only to a server that
 * binds it by number.
 */
async function reservePort(url: string): Promise<void> {
  const { hostname, port } = new URL(url);
  const server = createServer((socket) => socket.destroy());
  try {
    await once(server.listen(Number(port), hostname), "listening");
    await once(connect(Number(port), hostname).resume(), "close");
  } catch {
    // If the port is taken, the next start reports that.
  } finally {
    await once(server.close(), "close");
  }
}

/** A broker on free loopback ports, with a temporary directory. */
export class LocalBroker implements AsyncDisposable {
  /** The address of the HTTP API and the console, for `Client`. */
  url = "http://127.0.0.1:0";
  /** The address for gRPC clients. */
  grpcUrl = "http://127.0.0.1:0";
  readonly dataDir: string;
  readonly #program = process.env.DANUBE_BIN || "danube";
  // Variables that configure other brokers are not meant for this one.
  readonly #env = Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith("DANUBE_")));
  #child: ChildProcess | undefined;

  constructor(
    private readonly home: string,
    private readonly args: string[],
  ) {
    this.dataDir = join(home, "data");
  }

  get consoleUrl(): string {
    return this.url;
  }

  /** Starts the broker again after `kill`, with the same addresses and data. */
  async start(): Promise<void> {
    if (this.#child) throw new DanubeError("the broker is already running");
    const addresses = ["--broker-addr", new URL(this.grpcUrl).host, "--http-addr", new URL(this.url).host];
    const child = spawn(this.#program, ["start", "--data-dir", this.dataDir, ...addresses, ...this.args], {
      env: this.#env,
      stdio: ["ignore", "pipe", "pipe"],
    });
    this.#child = child;
    const kill = () => child.kill("SIGKILL");
    process.once("exit", kill);
    let log = "";
    child.stderr.setEncoding("utf8").on("data", (text: string) => (log = (log + text).slice(-LOG_LEN_MAX)));
    child.on("error", ({ message }) => (log = `${message}; put \`danube\` on the PATH, or name it in DANUBE_BIN`));
    const firstLine = new Promise<string>((resolve) => {
      createInterface(child.stdout).once("line", resolve);
      child.once("close", () => {
        process.off("exit", kill);
        this.#child = undefined;
        resolve("");
      });
    });
    if (!(await endsWithin(firstLine, START_MS))) {
      await this.kill();
      throw new DanubeError(`${this.#program} has not started within ${START_MS / 1000} s:\n${log}`);
    }
    const line = await firstLine;
    const [grpcUrl, url] = [/ broker=(\S+)/, / http=(\S+)/].map((field) => field.exec(line)?.[1]);
    if (!grpcUrl || !url) throw new DanubeError(`${this.#program} does not start:\n${log}`);
    this.url = url;
    this.grpcUrl = grpcUrl;
  }

  /** Ends the broker as a crash would. */
  async kill(): Promise<void> {
    if (!this.#child) return;
    this.#child.kill("SIGKILL");
    if (!(await endsWithin(once(this.#child, "close"), KILL_MS)))
      throw new DanubeError(
        `the broker, or a process that it has started, still exists ${KILL_MS / 1000} s after it was killed`,
      );
    await Promise.all([this.grpcUrl, this.url].map(reservePort));
  }

  /** Returns what `danube ctl` prints. The program limits its own waits, so a long run is not cut off. */
  ctl(...args: string[]): Promise<string> {
    return new Promise((resolve, reject) => {
      const options = { env: this.#env, maxBuffer: Infinity };
      execFile(this.#program, ["ctl", ...args, "--endpoint", this.grpcUrl], options, (error, stdout, stderr) => {
        // With JSON output, the last line of stderr repeats the error as JSON, so remove it.
        if (error) reject(new DanubeError(stderr.trim().replace(/\n\{"error":.*$/, "") || error.message));
        else resolve(stdout);
      }).stdin?.end();
    });
  }

  /** Ends the broker, and deletes its directory. */
  async close(): Promise<void> {
    await this.kill();
    await rm(this.home, { recursive: true, force: true });
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }
}

/** Runs `danube start` with these further arguments. The program comes from DANUBE_BIN or the PATH. */
export async function localBroker(...args: string[]): Promise<LocalBroker> {
  const broker = new LocalBroker(await mkdtemp(join(tmpdir(), "danube-")), args);
  try {
    await broker.start();
    return broker;
  } catch (error) {
    await broker.close();
    throw error;
  }
}
