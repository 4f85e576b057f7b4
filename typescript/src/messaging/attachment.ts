// Receives the messages of one partition under one handle, and gives back those that the broker recalls.
//
// Invariant: once `catchUp` has returned after a nack, `take` refuses every message that the nack has recalled.

import { Refused, Unavailable } from "../errors.js";
import { type Condition, nextTurn, onAbort, unlessAborted } from "../transport/async.js";
import { BATCH_MAX } from "../transport/batch.js";
import { RESPONSE_MS, type Transport } from "../transport/transport.js";
import type { Leased } from "../transport/wire.js";
import { topicPath } from "../values/names.js";
import type { SubscriptionType } from "../values/subscribing.js";
import { Lease } from "../workers/lease.js";
import { CLOSE_MS, WAIT_MS } from "../workers/puller.js";
import type { Settler } from "../workers/settler.js";
import type { Decoder } from "./decoder.js";

/**
 * How long a full receiver has no request under way. Only through a request does the broker notice a crash at once, and
 * report a recall.
 */
const PAUSE_MS = 10;

/** What an attachment needs from its consumer. */
export interface Owner {
  readonly transport: Transport;
  readonly settler: Settler;
  readonly decoder: Decoder;
  /** The leases of all the consumer's attachments. */
  readonly leases: Set<Lease>;
  readonly changed: Condition;
  /** Aborted when the attachments must detach. */
  readonly closing: AbortSignal;
  /** Aborted when the consumer gives up its last requests. */
  readonly closed: AbortSignal;
  readonly isStopped: boolean;
  /** Whether the attachments to topics that store messages must detach for now. */
  readonly isPaused: boolean;
  capacity(): number;
  deliver(lease: Lease, attachment: Attachment): void;
}

export interface Terms {
  topic: string;
  handle: string;
  /** The subscription's type. It is `keep` if a broker of 0.4.0 has not reported it. */
  type: SubscriptionType;
  /** Whether the consumer reports starts, which lets the broker recall messages. */
  reportsStarts: boolean;
  /** Whether the subscription may be of a type that delivers a whole partition in order. */
  mayKeepOrder: boolean;
  /** Whether the leases outlast the attachment, as those of a worker do. */
  keepsLeases: boolean;
}

interface Received {
  messages: Leased[];
  recalled?: number;
}

export class Attachment {
  /** Whether a delivery has shown that the topic stores its messages, so that detaching loses none. */
  isStored = false;
  readonly #leases = new Set<Lease>();
  /** The stored messages that the application has not got, each with its position among those of this handle. */
  readonly #buffered = new Map<Lease, number>();
  /** The messages below this position are recalled. */
  #recalled = 0;
  #received = 0;
  readonly #ending = new AbortController();

  constructor(
    private readonly owner: Owner,
    readonly terms: Terms,
  ) {}

  /** Delivers messages until the attachment has been detached. Throws `Unavailable` if it must be attached again. */
  async run(): Promise<void> {
    const { signal } = this.#ending;
    const removeListener = onAbort(this.owner.closing, () => this.#end());
    // Several partitions may respond for the same capacity, so a batch can have to wait.
    let batch: Lease[] = [];
    try {
      for (let pauseMs = 0; ;) {
        await this.#untilCapacity(pauseMs);
        // A crash is likelier among the first messages, and those that have been delivered before.
        const isRisky = this.#received === batch.length || batch.some(({ message }) => message.awaits_start);
        pauseMs = isRisky ? 0 : PAUSE_MS;
        for (const lease of batch.splice(0, this.owner.capacity())) {
          if (!lease.hasEnded || this.#buffered.has(lease)) this.owner.deliver(lease, this);
        }
        this.owner.changed.notify();
        await nextTurn();
        const max = Math.min(BATCH_MAX, this.owner.capacity());
        if (batch.length || !max) continue;
        const { messages } = await this.#receive({ received: this.#received, max }, WAIT_MS);
        if (this.owner.isStopped) continue;
        batch = messages.map((message) => this.#hold(message));
        this.isStored ||= !!messages[0]?.receipt;
        if (this.owner.isPaused) this.leaveIfStored();
        this.#releaseRecalled();
        await this.owner.decoder.decode(messages, signal);
      }
    } catch (error) {
      if (signal.aborted) await this.#detach();
      // Attaching again tells a lost handle from a deleted topic.
      else throw error instanceof Refused && error.kind === "not_found" ? new Unavailable(error.message) : error;
    } finally {
      removeListener();
      this.#end();
      for (const lease of batch) {
        if (this.terms.keepsLeases && !this.owner.closing.aborted) lease.release();
        else lease.end();
      }
      // A delivered message that is not stored cannot come again, so it stays valid.
      const lost = this.terms.keepsLeases ? [] : this.#leases;
      for (const lease of lost) if (lease.message.receipt && !lease.isFinishing) lease.end();
    }
  }

  /** Detaches, unless that could lose messages. Sends no release, so an attempt that has timed out stays counted. */
  leaveIfStored(): void {
    if (!this.isStored) return;
    this.#end();
    for (const lease of this.#leases) if (!lease.isFinishing) lease.end();
  }

  /** Returns whether a buffered message may still be passed on. */
  isValid(lease: Lease): boolean {
    if (!lease.message.receipt) return !lease.hasEnded;
    if (!lease.hasEnded && !lease.isFinishing && !lease.isExpired) return true;
    const hasExpired = this.#buffered.delete(lease);
    if (!lease.isFinishing) lease.end();
    // The message comes again behind later ones that are buffered here or at the broker. Detaching takes those back.
    if (hasExpired && this.terms.mayKeepOrder) this.#end();
    return false;
  }

  /** Notes that the application gets a valid message, which then cannot be recalled. */
  take(lease: Lease): void {
    this.#buffered.delete(lease);
    lease.stopRenewing();
    if (this.terms.reportsStarts && lease.message.receipt && !lease.message.awaits_start) lease.reportStart();
  }

  /** Asks for recalls that have not been reported yet. If that fails, gives up all buffered messages. */
  async catchUp(): Promise<void> {
    if (!this.terms.reportsStarts || this.#ending.signal.aborted) return;
    await this.#receive({ max: 0 }, 0).catch(() => this.#end());
  }

  #hold(message: Leased): Lease {
    const earlier = message.awaits_start ? this.#earlierCopy(message) : undefined;
    const lease = new Lease(message, this.owner.settler, this.#ended);
    this.#leases.add(lease);
    this.owner.leases.add(lease);
    if (earlier && !this.#buffered.has(earlier)) lease.end();
    else {
      earlier?.end();
      if (this.terms.reportsStarts && message.receipt) this.#buffered.set(lease, this.#received);
    }
    this.#received++;
    return lease;
  }

  /** A message whose ack timeout has passed before its start was reported comes again with the same receipt. */
  #earlierCopy({ receipt }: Leased): Lease | undefined {
    for (const lease of this.#leases) {
      if (lease.message.receipt === receipt && !lease.isFinishing && !lease.isExpired) return lease;
    }
    return undefined;
  }

  readonly #ended = (lease: Lease): void => {
    this.#leases.delete(lease);
    this.owner.leases.delete(lease);
    this.owner.changed.notify();
  };

  #releaseRecalled(): void {
    for (const [lease, position] of this.#buffered) {
      if (position >= this.#recalled) return;
      this.#buffered.delete(lease);
      if (!lease.hasEnded) lease.release();
    }
  }

  #end(): void {
    this.#ending.abort();
    for (const lease of this.#buffered.keys()) lease.end();
    this.#buffered.clear();
    this.owner.changed.notify();
  }

  /** Releases the unsettled messages, after the settlements under way, which it would overtake. */
  async #detach(): Promise<void> {
    const isSettled = () => this.owner.closing.aborted || ![...this.#leases].some((lease) => lease.isFinishing);
    await this.owner.changed.until(isSettled, CLOSE_MS);
    await this.#post({ close: true }, 0).catch((error: unknown) => {
      if (!(error instanceof Refused && error.kind === "not_found")) throw error;
    });
  }

  /** Waits with a request for no messages under way, which the next request ends. */
  async #untilCapacity(pauseMs: number): Promise<void> {
    const { changed } = this.owner;
    const { signal } = this.#ending;
    if (pauseMs) await changed.until(() => this.owner.capacity() > 0 || signal.aborted, pauseMs);
    signal.throwIfAborted();
    while (!this.owner.capacity()) {
      let hasEnded = false;
      const waiting = this.#receive({ max: 0 }, WAIT_MS);
      try {
        await Promise.race([waiting, changed.until(() => hasEnded || this.owner.capacity() > 0)]);
      } finally {
        hasEnded = true;
        changed.notify();
      }
    }
  }

  /** Closing leaves the request under way, because the broker takes an aborted one for a crash. */
  async #receive(fields: object, waitMs: number): Promise<Received> {
    const { signal } = this.#ending;
    signal.throwIfAborted();
    const received = await unlessAborted(this.#post({ ...fields, wait_ms: waitMs }, waitMs), signal);
    this.#recalled = Math.max(this.#recalled, received.recalled ?? 0);
    this.#releaseRecalled();
    return received;
  }

  #post(fields: object, waitMs: number): Promise<Received> {
    const { topic, handle } = this.terms;
    const limits = { timeoutMs: waitMs + RESPONSE_MS, signal: this.owner.closed };
    return this.owner.transport.once(topicPath(topic, "receive"), JSON.stringify({ handle, ...fields }), limits);
  }
}
