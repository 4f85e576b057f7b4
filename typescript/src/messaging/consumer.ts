// Keeps a named consumer attached to each partition of a topic or a pattern, through outages, and owns its deliveries.
//
// Invariant: after any failed request a partition is attached anew, which ends its deliveries, so none is skipped.

import { asError, Refused, Unavailable } from "../errors.js";
import { backoffMs, Condition, sleep } from "../transport/async.js";
import { isExhausted, type Transport } from "../transport/transport.js";
import { Warnings } from "../transport/warnings.js";
import { topicPath } from "../values/names.js";
import type { Optional } from "../values/options.js";
import type { StoredType, Subscribing, SubscriptionType } from "../values/subscribing.js";
import type { Lease } from "../workers/lease.js";
import {
  CLOSE_MS,
  type Feed,
  ISOLATES_SUSPECTS,
  type Receiver,
  SPLITS_PATTERN,
  workerHeaders,
  type WorkerTraits,
} from "../workers/puller.js";
import type { Settler } from "../workers/settler.js";
import { Attachment, type Owner } from "./attachment.js";
import type { Decoder } from "./decoder.js";

/** The interval at which added partitions, a pattern's new topics and those that were left out are looked for. */
const REFRESH_MS = 2_000;
const DEFAULT_CONCURRENCY = { "x-danube-default-concurrency": "true" };
const HAS_OTHER_TOPICS = { "x-danube-has-other-topics": "true" };

/** The options that apply only to a topic's first attachment, or to the listings after the first. */
type Start = Optional<{ position: string; create_as: "reliable" | "non_reliable"; is_refresh: boolean }>;

type AsWorker = { concurrency: number } & WorkerTraits &
  Optional<{
    retries: number;
    backoff_ms: number;
    lease_ms: number;
    /** Whether `concurrency` is only what the worker can run, which must not weaken the order of the stored type. */
    hasDefaultConcurrency: boolean;
  }>;

export type Target = { topic: string; subscription: string; consumer: string; type: SubscriptionType } & Subscribing &
  Start &
  Optional<{
    /** Whether the receiver has a buffer, and calls `Attachment.take` for each message that leaves it. */
    reportsStarts: boolean;
    worker: AsWorker;
    /** Whether it follows only the topics of its pattern that the worker's pulls leave out. */
    splitsPattern: boolean;
  }>;

export interface AttachedReceiver extends Omit<Receiver, "deliver"> {
  deliver(lease: Lease, attachment: Attachment): void;
}

interface Attached {
  handle?: string;
  topics: string[];
  is_split?: boolean;
  warning?: string;
  type?: StoredType;
}

export class Consumer implements Feed, Owner {
  readonly leases = new Set<Lease>();
  readonly #closing = new AbortController();
  readonly closing: AbortSignal = this.#closing.signal;
  readonly #closed = new AbortController();
  readonly closed: AbortSignal = this.#closed.signal;
  isStopped = false;
  isPaused = false;
  /** The latest attachment of each followed partition. */
  readonly #attachments = new Map<string, Attachment>();
  /** The topics that are followed, and those of them that have not been attached yet. */
  readonly #followed = new Set<string>();
  readonly #joining = new Set<string>();
  readonly #warnings: Warnings;

  constructor(
    readonly transport: Transport,
    readonly settler: Settler,
    readonly decoder: Decoder,
    private readonly target: Target,
    private readonly receiver: AttachedReceiver,
    readonly changed = new Condition(),
  ) {
    this.#warnings = new Warnings(transport.logger);
  }

  async start(): Promise<void> {
    const { topic, position, create_as } = this.target;
    void this.#follow(topic, { position, create_as });
    await this.changed.until(() => !this.#joining.size || this.isStopped);
  }

  stop(): void {
    this.isStopped = true;
    this.changed.notify();
  }

  /**
   * Detaches from the topics that store messages, each as soon as it has delivered one, which releases their messages.
   * A pattern's new topics are still subscribed to.
   */
  pause(): void {
    this.isPaused = true;
    for (const attachment of this.#attachments.values()) attachment.leaveIfStored();
    this.changed.notify();
  }

  resume(): void {
    if (!this.isPaused) return;
    this.isPaused = false;
    this.changed.notify();
  }

  async close(): Promise<void> {
    this.stop();
    // Detaching releases the messages, and would overtake the settlements under way.
    for (const lease of this.leases) if (!lease.isFinishing) lease.end();
    await this.changed.until(() => !this.leases.size, CLOSE_MS);
    this.#closing.abort();
    await this.changed.until(() => !this.#followed.size, CLOSE_MS);
    this.#closed.abort();
    for (const lease of this.leases) lease.end();
  }

  capacity(): number {
    return this.isStopped ? 0 : Math.max(0, this.receiver.capacity());
  }

  deliver(lease: Lease, attachment: Attachment): void {
    const leaseMs = this.target.worker?.lease_ms;
    if (leaseMs !== undefined && lease.message.receipt) {
      // An attached consumer's leases begin with the ack timeout.
      lease.message.lease_ms = leaseMs;
      lease.report().catch(() => undefined);
    }
    this.receiver.deliver(lease, attachment);
  }

  async #follow(topic: string, start: Start): Promise<void> {
    this.#followed.add(topic);
    this.#joining.add(topic);
    try {
      await this.#keepAttached(topic, start);
    } catch (error) {
      if (!this.isStopped && !this.#leavesOut(topic, error)) {
        this.stop();
        this.receiver.fail(asError(error));
      }
    }
    this.#attachments.delete(topic);
    this.#followed.delete(topic);
    this.#joining.delete(topic);
    this.changed.notify();
  }

  /** Returns whether a pattern continues without a topic that has failed. Its next listing tries the topic again. */
  #leavesOut(topic: string, error: unknown): boolean {
    if (!this.#isMatch(topic) || !(error instanceof Refused) || error.kind === "unauthenticated") return false;
    if (error.kind === "invalid" || error.kind === "unsupported") return false;
    if (error.kind !== "not_found") this.#warnings.log(`topic \`${topic}\` is left out for now: ${error.message}`);
    return true;
  }

  #isMatch(topic: string): boolean {
    return this.target.topic.includes("*") && topic !== this.target.topic;
  }

  async #keepAttached(topic: string, start: Start): Promise<void> {
    let createsQueue = !!this.target.worker && topic === this.target.topic;
    for (let failures = 0; !this.isStopped;) {
      if (this.isPaused && this.#attachments.get(topic)?.isStored) {
        await this.changed.until(() => !this.isPaused || this.isStopped);
        continue;
      }
      try {
        const { handle, topics: listed, is_split, warning, type } = await this.#attach(topic, start);
        // A broker of 0.4.0 lists all topics, and its pulls cover all that store messages.
        const topics = this.target.splitsPattern && !is_split ? [] : listed;
        // A listing repeats its warning at each refresh.
        if (!handle) this.#warnings.log(warning);
        else if (warning) this.transport.logger.warn(warning);
        for (const part of topics) if (!this.#followed.has(part)) void this.#follow(part, { position: start.position });
        // A deleted topic is not created again, and one that is newer than its pattern is read from its start.
        start = topic.includes("*") ? { position: "earliest", is_refresh: true } : {};
        createsQueue = false;
        failures = 0;
        this.#joined(topic);
        await (handle ? this.#consume(topic, handle, type) : sleep(REFRESH_MS, this.closing));
      } catch (error) {
        // A topic that stores nothing refuses a pattern's position. Any other refusal comes again without it.
        if (start.position && this.#isMatch(topic) && error instanceof Refused && error.kind === "precondition") {
          start = {};
          continue;
        }
        if (createsQueue && error instanceof Refused && error.kind === "not_found") {
          createsQueue = false;
          await this.transport.call(topicPath(topic, "create"), {}, { signal: this.closed });
          continue;
        }
        if (!(error instanceof Unavailable)) throw error;
        // A topic at one of its limits must not hold up the start of a pattern.
        if (this.#isMatch(topic) && isExhausted(error)) this.#joined(topic);
        if (failures === 1) this.transport.logger.warn(`cannot consume from ${topic}, retrying: ${error.message}`);
        await sleep(backoffMs(failures++), this.closing);
      }
    }
  }

  #joined(topic: string): void {
    this.#joining.delete(topic);
    this.changed.notify();
  }

  #attach(topic: string, start: Start): Promise<Attached> {
    const { subscription, consumer, type, key_filters, reportsStarts, worker, splitsPattern } = this.target;
    const { concurrency, retries, backoff_ms } = worker ?? {};
    const body = JSON.stringify({
      subscription,
      consumer,
      ...start,
      type,
      key_filters,
      reports_starts: reportsStarts,
      concurrency,
      retries,
      backoff_ms,
    });
    const headers = {
      ...(worker && workerHeaders(worker)),
      ...(worker?.hasDefaultConcurrency && DEFAULT_CONCURRENCY),
      ...(splitsPattern && SPLITS_PATTERN),
      ...(reportsStarts && ISOLATES_SUSPECTS),
      ...(reportsStarts && this.#isMatch(topic) && HAS_OTHER_TOPICS),
    };
    return this.transport.once(topicPath(topic, "attach"), body, { signal: this.closed, headers });
  }

  #consume(topic: string, handle: string, storedType: StoredType | undefined): Promise<void> {
    const { worker, reportsStarts = false } = this.target;
    const type = storedType ?? this.target.type;
    const mayKeepOrder = type !== "shared" && type !== "key_shared";
    const terms = { topic, handle, type, reportsStarts, mayKeepOrder, keepsLeases: !!worker };
    const attachment = new Attachment(this, terms);
    this.#attachments.set(topic, attachment);
    return attachment.run();
  }
}
