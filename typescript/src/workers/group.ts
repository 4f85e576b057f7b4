// A group of workers that start and stop together.

import type { Client } from "../client.js";
import { Refused } from "../errors.js";
import type { Backend } from "../messaging/backend.js";
import { Deferred } from "../transport/async.js";
import { hasReason, SUBSCRIPTION_DELETED } from "../transport/reasons.js";
import { type Duration, millis } from "../values/duration.js";
import { isWorker, type Worker } from "../worker.js";
import { update } from "./dispatcher.js";
import type { Executor } from "./executor.js";
import type { Source } from "./puller.js";
import { Runner } from "./runner.js";

export type Workers = Worker | readonly Worker[];

export class Working implements AsyncDisposable {
  /** @internal Why this process must not run workers, if that is so. */
  static refusal = "";
  readonly #ended = new Deferred<undefined>();
  /**
   * Resolves when the workers have stopped. Rejects if the broker has refused one of them, which stops all. A worker
   * whose subscription is deleted ends alone, unless it is the last.
   */
  readonly ended: Promise<void> = this.#ended.promise;
  readonly #backend: Backend;
  readonly #workers: Worker[];
  readonly #runners: Runner[];
  /** The runners that have ended before the others, each with its shutdown. */
  readonly #retired = new Map<Runner, Promise<void>>();
  readonly #graceMs: number;
  readonly #executor: Executor | undefined;
  #closing: Promise<void> | undefined;
  #graceEndsAt = Infinity;
  #error: Error | undefined;

  /** @internal */
  constructor(client: Client, backend: Backend, workers: Workers, grace: Duration = 10, executor?: Executor) {
    if (Working.refusal) throw new Refused(Working.refusal);
    this.#workers = [workers].flat();
    if (!this.#workers.length || !this.#workers.every(isWorker))
      throw new TypeError("pass a result of `worker()`, or an array of them");
    this.#backend = backend;
    this.#graceMs = millis(grace);
    this.#executor = executor;
    executor?.onIdle((count) => update().setIdleChildren(count));
    this.#runners = this.#workers.map((worker) => {
      const runner: Runner = new Runner(client, backend, worker, (error) => this.#fail(runner, error), executor);
      return runner;
    });
    // The error is logged, so the application need not await `ended`.
    this.ended.catch(() => undefined);
    backend.consumers.add(this);
  }

  /** @internal */
  async start(): Promise<void> {
    if (this.#isClosing()) return this.ended;
    await Promise.all(this.#runners.map((runner) => runner.start()));
    if (this.#isClosing()) return this.ended;
    for (const { worker, concurrency } of this.#runners.filter((runner) => !this.#retired.has(runner))) {
      this.#backend.transport.logger.info(
        `worker ${worker.name} started on ${worker.topic}, concurrency ${concurrency}`,
      );
    }
  }

  /** @internal */
  get graceMs(): number {
    return this.#graceMs;
  }

  /** @internal Whether the grace period has not ended yet. */
  get hasGrace(): boolean {
    return performance.now() < this.#graceEndsAt;
  }

  /** @internal */
  get sources(): Source[] {
    return this.#runners.map(({ source }) => source);
  }

  /** Starts no more tasks. Those that outlast the grace period return to the queue without using an attempt. */
  close(): Promise<void> {
    return (this.#closing ??= this.#close());
  }

  /** Closes without a grace period, or ends the one that has begun. */
  interrupt(): Promise<void> {
    this.#graceEndsAt = 0;
    for (const runner of this.#runners) runner.interrupt();
    return this.close();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  #isClosing(): boolean {
    return this.#closing !== undefined;
  }

  async #close(): Promise<void> {
    this.#backend.transport.logger.info(`shutting down: running tasks have ${this.#graceMs / 1000} s to finish`);
    this.#graceEndsAt = Math.min(this.#graceEndsAt, performance.now() + this.#graceMs);
    const closing = this.#runners.map((runner) => this.#retired.get(runner) ?? runner.close(this.#graceMs));
    this.#executor?.stop(() => this.hasGrace);
    await Promise.all(closing);
    await this.#executor?.close();
    this.#backend.consumers.delete(this);
    if (this.#error) this.#ended.reject(this.#error);
    else this.#ended.resolve(undefined);
  }

  #fail(runner: Runner, error: Error): void {
    if (this.#retired.has(runner)) return;
    this.#backend.transport.logger.error(`the worker on ${runner.worker.topic} has ended: ${error.message}`);
    const hasOthers = this.#retired.size + 1 < this.#runners.length;
    if (hasOthers && hasReason(error, SUBSCRIPTION_DELETED) && !this.#isClosing()) {
      this.#retired.set(runner, runner.close(this.#graceMs));
      return;
    }
    this.#error ??= error;
    void this.close();
  }
}
