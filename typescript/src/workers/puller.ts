// Pulls from one subscription when the scheduler allows, retries through outages, and owns the leases.

import { asError, DanubeError, Refused, Unavailable } from "../errors.js";
import { type Decoder, MissingReaderVersion } from "../messaging/decoder.js";
import { after, backoffMs, BLOCKED_MS, CATCH_UP_MS, Condition, nextTurn, sleep } from "../transport/async.js";
import { BATCH_MAX } from "../transport/batch.js";
import { RESPONSE_MS, type Transport } from "../transport/transport.js";
import { Warnings } from "../transport/warnings.js";
import type { Leased } from "../transport/wire.js";
import { topicPath } from "../values/names.js";
import type { Optional } from "../values/options.js";
import type { StoredType, Subscribing } from "../values/subscribing.js";
import { Lease } from "./lease.js";
import type { Call } from "./scheduler.js";
import type { Settler } from "./settler.js";

export const WAIT_MS = 20_000;
const LEFT_OUT = /topic `.*` is left out for now: .*/;
const LEFT_OUT_RETRY_MS = 1_000;
/** The pause after a worker has released tasks, because its `readerVersion` does not exist. */
const MISSING_VERSION_RETRY_MS = 1_000;
/** How long a stopping worker waits for its interrupted pull, before it aborts that. */
const STOP_MS = 2_000;
/**
 * An interrupt can reach the broker before the pull request that it should end, so it is repeated after this time, and
 * then at growing intervals.
 */
const INTERRUPT_AGAIN_MS = 50;
/**
 * How long a stopping worker keeps its last, empty pull open. On a topic pattern, aborting that pull is how the worker
 * unregisters.
 */
const LAST_PEEK_MS = 100;
/** How long closing waits for the last settlements. */
export const CLOSE_MS = 5_000;
export const ISOLATES_SUSPECTS = { "x-danube-isolates-suspects": "true" };
export const SPLITS_PATTERN = { "x-danube-splits-pattern": "true" };
/** How long a pulled task waits for a slot that a message of an attached topic has taken, before it is released. */
const SLOT_WAIT_MS = 1_000;

/** What a worker says about itself when it pulls or attaches. */
export type WorkerTraits = Optional<{ isWorkflow: boolean; isDefaultSubscription: boolean }>;

/** Returns the headers with which a worker pulls or attaches. */
export function workerHeaders({ isWorkflow, isDefaultSubscription }: WorkerTraits): Record<string, string> {
  return {
    ...ISOLATES_SUSPECTS,
    ...(isWorkflow && { "x-danube-runs-workflows": "true" }),
    ...(isDefaultSubscription && { "x-danube-default-subscription": "true" }),
  };
}

/** Ends the pulls from a subscription whose type selects one consumer, because all pulls count as the same one. */
export class NeedsAttachment extends DanubeError {}

export interface Receiver {
  /** Returns how many messages it can take. Notify `changed` when that grows. */
  capacity(): number;
  deliver(lease: Lease): void;
  /** Reports the error that has ended the pulls. */
  fail(error: Error): void;
}

/** Tells a puller when to send a request to the broker, and receives the deliveries. */
export interface Intake extends Omit<Receiver, "capacity"> {
  /** Called when the puller is idle. The puller then waits for the next `Puller.call`. */
  ready(): void;
  /** Returns whether the worker's attached topics have taken the slots for which it has pulled. */
  isCrowded(): boolean;
  /** Called when a pull has ended. `hasMore` says whether the queue seems to have more tasks. */
  answered(hasMore: boolean): void;
}

interface Pulled {
  messages: Leased[];
  ready?: boolean;
  warning?: string;
  left_out?: string[];
  type?: StoredType;
}

/** Brings the messages of a subscription to a receiver. */
export interface Feed {
  readonly leases: ReadonlySet<Lease>;
  readonly changed: Condition;
  /** Resolves once the subscription exists, or the feed has ended. */
  start(): Promise<void>;
  /** Delivers no more messages. */
  stop(): void;
  /** Stops, and releases the messages that are not settled. */
  close(): Promise<void>;
}

export type Source = { topic: string; subscription: string; worker: string } & Subscribing &
  WorkerTraits &
  Optional<{
    lease_ms: number;
    retries: number;
    backoff_ms: number;
  }>;

export class Puller implements Feed {
  readonly leases = new Set<Lease>();
  readonly changed = new Condition();
  readonly #abort = new AbortController();
  #isStopped = false;
  #hasJoined = false;
  #next: Call | undefined;
  #request: { waits: boolean; isInterrupted: boolean } | undefined;
  readonly #warnings: Warnings;
  /** Where new subscriptions start. The broker does not apply it to the topics that are new to a pattern. */
  #position: string | undefined;
  #hasListed = false;
  #pulling: Promise<void> | undefined;

  constructor(
    private readonly transport: Transport,
    private readonly settler: Settler,
    private readonly decoder: Decoder,
    private readonly source: Source,
    private readonly intake: Intake,
  ) {
    this.#warnings = new Warnings(transport.logger);
    this.#position = source.position;
  }

  async start(): Promise<void> {
    this.#pulling = this.#run().catch((error: unknown) => {
      if (!this.#isStopped) this.intake.fail(asError(error));
      this.stop();
    });
    await this.changed.until(() => this.#hasJoined || this.#isStopped);
  }

  call(call: Call): void {
    this.#next = call;
    this.changed.notify();
  }

  /**
   * Asks the broker to end the pending pull request. Unlike aborting the request, that cannot lose a response with
   * leased tasks.
   */
  interrupt(): void {
    if (this.#next) this.#next = { ...this.#next, waits: false };
    const request = this.#request;
    if (!request?.waits || request.isInterrupted) return;
    request.isInterrupted = true;
    void (async () => {
      for (let delayMs = INTERRUPT_AGAIN_MS; this.#request === request; delayMs = Math.min(1000, 2 * delayMs)) {
        void this.#notify({ interrupt: true }, this.#abort.signal);
        await this.changed.until(() => this.#request !== request, delayMs);
      }
    })();
  }

  stop(): void {
    if (this.#isStopped) return;
    this.#isStopped = true;
    this.interrupt();
    this.changed.notify();
    const cancel = after(this.#request ? STOP_MS : 0, () => this.#abort.abort());
    void this.#pulling?.finally(cancel);
  }

  async close(): Promise<void> {
    this.stop();
    // A pull that is still waiting would take the released messages again.
    await this.#pulling;
    this.#abort.abort();
    for (const lease of this.leases) lease.release();
    await Promise.all([this.#leave(), this.changed.until(() => !this.leases.size, CLOSE_MS)]);
    for (const lease of this.leases) lease.end();
  }

  /** Lets requests fail with `NoResponder` at once. Otherwise the broker counts this worker for another 30 s. */
  async #leave(): Promise<void> {
    if (!this.#hasJoined) return;
    if (!this.source.topic.includes("*")) await this.#notify({ leave: true });
    // A pull on a topic pattern does not support `leave`, but aborting a long poll also unregisters the worker.
    else await this.#notify({ peek: true, wait_ms: WAIT_MS }, AbortSignal.timeout(LAST_PEEK_MS));
  }

  /** Sends a request that leases nothing, and ignores its outcome. */
  async #notify(fields: object, signal?: AbortSignal): Promise<void> {
    const { topic, subscription, worker } = this.source;
    const body = JSON.stringify({ subscription, worker, must_exist: true, ...fields });
    await this.transport.once(topicPath(topic, "pull"), body, { timeoutMs: CLOSE_MS, signal }).catch(() => undefined);
  }

  async #run(): Promise<void> {
    const { logger } = this.transport;
    for (let failures = 0; ;) {
      this.intake.ready();
      await this.changed.until(() => this.#isStopped || !!this.#next);
      // Send the acks of this event loop iteration before the pull, so that the broker can write the new leases with
      // them.
      await nextTurn();
      const call = this.#next;
      this.#next = undefined;
      if (!call) return;
      if (this.#isStopped) {
        this.intake.answered(false);
        return;
      }
      try {
        await this.#perform({ max: Math.min(BATCH_MAX, call.max), waits: call.waits && this.#hasJoined && !failures });
        if (failures) logger.info(`pulling from ${this.source.topic} again`);
        failures = 0;
      } catch (error) {
        if (error instanceof MissingReaderVersion) {
          await sleep(MISSING_VERSION_RETRY_MS, this.#abort.signal);
          continue;
        }
        if (!(error instanceof Unavailable)) throw error;
        if (!failures) logger.warn(`cannot pull from ${this.source.topic}, retrying: ${error.message}`);
        await sleep(backoffMs(failures++), this.#abort.signal);
      }
    }
  }

  async #perform(call: Call): Promise<void> {
    let hasMore = false;
    try {
      if (this.#needsListing()) await this.#dropPositionIfNoMatch();
      const { messages, ready = false } = await this.#post(call);
      hasMore = call.max ? messages.length >= call.max : ready;
      await this.#deliver(messages.map((message) => new Lease(message, this.settler, this.#ended)));
    } finally {
      this.intake.answered(hasMore);
    }
  }

  #needsListing(): boolean {
    return !this.#hasListed && this.source.topic.includes("*") && !!this.#position && this.#position !== "earliest";
  }

  /**
   * A broker that fails to record a pattern tells its new topics only by the age of its subscriptions. If nothing
   * matches yet there is none, and the position would skip the messages of a topic that appears between two pulls.
   */
  async #dropPositionIfNoMatch(): Promise<void> {
    const { topic, subscription, worker, type } = this.source;
    const body = JSON.stringify({ subscription, consumer: worker, type });
    try {
      // Attaching to a pattern only lists its topics.
      const limits = { signal: this.#abort.signal };
      const { topics } = await this.transport.once<{ topics: string[] }>(topicPath(topic, "attach"), body, limits);
      if (!topics.length) this.#position = undefined;
    } catch (error) {
      // The pull reports a refusal that matters.
      if (!(error instanceof Refused)) throw error;
    }
    this.#hasListed = true;
  }

  async #post({ max, waits }: Call): Promise<Pulled> {
    const { topic, subscription, worker, lease_ms, retries, backoff_ms, type } = this.source;
    const subscribing = { subscription, type, position: this.#position };
    const wait_ms = waits ? WAIT_MS : 0;
    const headers = { ...workerHeaders(this.source), ...(topic.includes("*") && SPLITS_PATTERN) };
    const wanted = max ? { max, lease_ms } : { peek: true };
    this.#request = { waits, isInterrupted: false };
    try {
      const pulled = await this.transport.once<Pulled>(
        topicPath(topic, "pull"),
        JSON.stringify({
          ...subscribing,
          worker,
          must_exist: this.#hasJoined,
          wait_ms,
          ...wanted,
          retries,
          backoff_ms,
        }),
        { timeoutMs: wait_ms + RESPONSE_MS, signal: this.#abort.signal, headers },
      );
      if (!this.#hasJoined && (pulled.type === "exclusive" || pulled.type === "failover")) {
        await this.#giveBack(pulled.messages);
        throw new NeedsAttachment(`the subscription ${subscription} of ${topic} is ${pulled.type}`);
      }
      this.#warnings.log(pulled.warning);
      for (const text of pulled.left_out ?? []) this.#warnings.log(text);
      this.#hasJoined = true;
      return pulled;
    } catch (error) {
      // A pull fails if all topics of its pattern refuse it. The worker waits for them as for any that is left out.
      const leftOut = error instanceof Refused ? LEFT_OUT.exec(error.message)?.[0] : undefined;
      if (leftOut === undefined || !topic.includes("*")) throw error;
      this.#warnings.log(leftOut);
      this.#hasJoined = true;
      this.changed.notify();
      await sleep(LEFT_OUT_RETRY_MS, this.#abort.signal);
      return { messages: [] };
    } finally {
      this.#request = undefined;
      this.changed.notify();
    }
  }

  /** Releases what the first pull has leased, and stops counting as a consumer. */
  async #giveBack(messages: Leased[]): Promise<void> {
    const leases = messages.map((message) => new Lease(message, this.settler, this.#ended));
    await Promise.all(leases.map((lease) => lease.finish("extend", { lease_ms: 0 }).catch(() => lease.end())));
    await this.#notify({ leave: true });
  }

  /** Pauses after handlers that block. Run back to back, they could outlast the leases of the whole batch. */
  async #deliver(batch: Lease[]): Promise<void> {
    for (const lease of batch) this.leases.add(lease);
    const messages = batch.map(({ message }) => message);
    try {
      await this.decoder.decode(messages, this.#abort.signal, { canRelease: true });
    } catch (error) {
      // Another worker may be able to read them.
      for (const lease of batch) lease.release();
      throw error;
    }
    // A task that must run alone comes first, so that it need not wait for the rest of its batch.
    batch.sort((a, b) => Number(!a.message.runs_alone) - Number(!b.message.runs_alone));
    let pausedAt = performance.now();
    const waitsUntil = pausedAt + SLOT_WAIT_MS;
    for (const lease of batch) {
      if (this.intake.isCrowded()) {
        await this.changed.until(() => this.#isStopped || !this.intake.isCrowded(), waitsUntil - performance.now());
      }
      if (this.intake.isCrowded()) lease.release();
      else if (!lease.hasEnded) this.intake.deliver(lease);
      if (performance.now() - pausedAt > BLOCKED_MS) {
        await this.#catchUp();
        pausedAt = performance.now();
      }
    }
    this.changed.notify();
  }

  /** Waits for the settlements and renewals that are due. */
  async #catchUp(): Promise<void> {
    await sleep(0);
    const done = new AbortController();
    void Promise.allSettled([...this.leases].map(({ flushed }) => flushed)).then(() => done.abort());
    await sleep(CATCH_UP_MS, done.signal);
  }

  readonly #ended = (lease: Lease): void => {
    this.leases.delete(lease);
    this.changed.notify();
  };
}
