// Keeps a named consumer attached to each partition of a topic or a pattern, through outages, and owns its deliveries.
//
// Invariant: after any failed request a partition is attached anew, which ends its deliveries, so none is skipped.

import { asError, Refused, Unavailable } from "../errors.js";
import { backoffMs, Condition, nextTurn, sleep, unlessAborted } from "../transport/async.js";
import { BATCH_MAX } from "../transport/batch.js";
import { RESPONSE_MS, type Transport } from "../transport/transport.js";
import type { Leased } from "../transport/wire.js";
import { topicPath } from "../values/names.js";
import type { Optional } from "../values/options.js";
import { Lease } from "../workers/lease.js";
import { CLOSE_MS, type Feed, type Receiver, WAIT_MS } from "../workers/puller.js";
import type { Settler } from "../workers/settler.js";
import { decodeTagged } from "./registry.js";

/** The interval at which added partitions and a pattern's new topics are looked for. */
const REFRESH_MS = 2_000;
/** How long a full receiver has no request under way. The broker notices a crash by the end of that request. */
const PAUSE_MS = 100;

type Start = Optional<{ position: string; create_as: "reliable" | "non_reliable" }>;
export type Target = { topic: string; subscription: string; consumer: string; type: string } & Start;

export class Consumer implements Feed {
  readonly leases = new Set<Lease>();
  readonly changed = new Condition();
  readonly #closing = new AbortController();
  readonly #requests = new AbortController();
  /** The topics that are followed, and those of them that have not been attached yet. */
  readonly #followed = new Set<string>();
  readonly #joining = new Set<string>();
  #isStopped = false;

  constructor(
    private readonly transport: Transport,
    private readonly settler: Settler,
    private readonly target: Target,
    private readonly receiver: Receiver,
  ) {}

  async start(): Promise<void> {
    const { topic, position, create_as } = this.target;
    void this.#follow(topic, { position, create_as });
    await this.changed.until(() => !this.#joining.size || this.#isStopped);
  }

  stop(): void {
    this.#isStopped = true;
    this.changed.notify();
  }

  async close(): Promise<void> {
    this.stop();
    // Detaching releases the messages, and would overtake the settlements under way.
    for (const lease of this.leases) if (!lease.isFinishing) lease.end();
    await this.changed.until(() => !this.leases.size, CLOSE_MS);
    this.#closing.abort();
    this.changed.notify();
    await this.changed.until(() => !this.#followed.size, CLOSE_MS);
    this.#requests.abort();
    for (const lease of this.leases) lease.end();
  }

  async #follow(topic: string, start: Start): Promise<void> {
    this.#followed.add(topic);
    this.#joining.add(topic);
    try {
      await this.#keepAttached(topic, start);
    } catch (error) {
      // A pattern outlives its topics.
      const isMatch = this.#isMatch(topic);
      if (!this.#isStopped && !(isMatch && error instanceof Refused && ["not_found", "denied"].includes(error.kind))) {
        this.stop();
        this.receiver.fail(asError(error));
      }
    }
    this.#followed.delete(topic);
    this.#joining.delete(topic);
    this.changed.notify();
  }

  #isMatch(topic: string): boolean {
    return this.target.topic.includes("*") && topic !== this.target.topic;
  }

  async #keepAttached(topic: string, start: Start): Promise<void> {
    const { subscription, consumer, type } = this.target;
    for (let failures = 0; !this.#isStopped;) {
      try {
        const request = { subscription, type, consumer, ...start };
        const { handle, topics } = await this.#post<{ handle?: string; topics: string[] }>(topic, "attach", request);
        for (const part of topics) if (!this.#followed.has(part)) void this.#follow(part, { position: start.position });
        // A deleted topic is not created again, and one that is newer than its pattern is read from its start.
        start = topic.includes("*") ? { position: "earliest" } : {};
        failures = 0;
        this.#joining.delete(topic);
        this.changed.notify();
        await (handle ? this.#consume(topic, handle) : sleep(REFRESH_MS, this.#closing.signal));
      } catch (error) {
        // A topic that stores nothing refuses a pattern's position. Any other refusal comes again without it.
        if (start.position && this.#isMatch(topic) && error instanceof Refused && error.kind === "precondition") {
          start = {};
          continue;
        }
        if (!(error instanceof Unavailable)) throw error;
        if (failures === 1) this.transport.logger.warn(`cannot consume from ${topic}, retrying: ${error.message}`);
        await sleep(backoffMs(failures++), this.#closing.signal);
      }
    }
  }

  /** Delivers the messages of one attachment until it fails or is closed. */
  async #consume(topic: string, handle: string): Promise<void> {
    const { signal } = this.#closing;
    const own = new Set<Lease>();
    const ended = (lease: Lease) => {
      own.delete(lease);
      this.leases.delete(lease);
      this.changed.notify();
    };
    // Several partitions may respond for the same capacity, so a batch can have to wait.
    let batch: Lease[] = [];
    try {
      for (let received = 0; ;) {
        await this.#untilCapacity(topic, handle);
        for (const lease of batch.splice(0, this.#capacity())) if (!lease.hasEnded) this.receiver.deliver(lease);
        this.changed.notify();
        await nextTurn();
        const max = Math.min(BATCH_MAX, this.#capacity());
        if (batch.length || !max) continue;
        const { messages } = await this.#receive(topic, { handle, received, max });
        if (this.#isStopped) continue;
        received += messages.length;
        batch = messages.map((message) => new Lease(message, this.settler, ended));
        for (const lease of batch) for (const leases of [own, this.leases]) leases.add(lease);
        await decodeTagged(this.transport, messages, signal);
      }
    } catch (error) {
      if (signal.aborted) await this.#post(topic, "receive", { handle, close: true });
      // Attaching again tells a lost handle from a deleted topic.
      else throw error instanceof Refused && error.kind === "not_found" ? new Unavailable(error.message) : error;
    } finally {
      for (const lease of batch) lease.end();
      // A delivered message that is not stored cannot come again, so it stays valid.
      for (const lease of own) if (lease.message.receipt && !lease.isFinishing) lease.end();
    }
  }

  #capacity(): number {
    return this.#isStopped ? 0 : Math.max(0, this.receiver.capacity());
  }

  /** Waits with a request for no messages under way, which the next request ends. */
  async #untilCapacity(topic: string, handle: string): Promise<void> {
    const { signal } = this.#closing;
    await this.changed.until(() => this.#capacity() > 0 || signal.aborted, PAUSE_MS);
    while (!this.#capacity()) {
      signal.throwIfAborted();
      let hasEnded = false;
      const waiting = this.#receive(topic, { handle, max: 0 });
      try {
        await Promise.race([waiting, this.changed.until(() => hasEnded || this.#capacity() > 0)]);
      } finally {
        hasEnded = true;
        this.changed.notify();
      }
    }
  }

  /** Closing leaves the request under way, because the broker takes an aborted one for a crash. */
  #receive(topic: string, fields: object): Promise<{ messages: Leased[] }> {
    const body = { ...fields, wait_ms: WAIT_MS };
    return unlessAborted(this.#post<{ messages: Leased[] }>(topic, "receive", body, WAIT_MS), this.#closing.signal);
  }

  #post<T>(topic: string, action: string, body: object, waitMs = 0): Promise<T> {
    const limits = { timeoutMs: waitMs + RESPONSE_MS, signal: this.#requests.signal };
    return this.transport.once<T>(topicPath(topic, action), JSON.stringify(body), limits);
  }
}
