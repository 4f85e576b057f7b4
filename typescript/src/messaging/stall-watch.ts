// Notices an application that has stopped asking for messages, so that its consumer can make way for the others.
//
// Invariant: no stall is reported while the application waits for a message, or holds one whose lease is valid.

import { after } from "../transport/async.js";
import type { Lease } from "../workers/lease.js";

/**
 * A stall must be seen at two checks in a row. That lets the broker count the attempt that has timed out, and lets an
 * application that has blocked the event loop ask again.
 */
const CHECK_MS = 250;

export interface Watched {
  /** Returns a stored message in the buffer, if leaving it there for an ack timeout counts as a stall. */
  buffered(): Lease | undefined;
  /** Called at most once between two requests of the application. */
  stalled(reason: string): void;
}

export class StallWatch {
  readonly #held = new Set<Lease>();
  /** The last held lease that has ended unsettled since the application asked. */
  #lost: Lease | undefined;
  #waiting = 0;
  #answeredAt = performance.now();
  #bufferedSince = Infinity;
  #isSuspected = false;
  #hasReported = false;
  #isStopped = false;
  #cancelCheck: (() => void) | undefined;

  constructor(private readonly watched: Watched) {}

  /** Notes that the application starts to wait for a message. */
  asked(): void {
    this.#waiting++;
  }

  /** Notes that the application has stopped waiting, with or without a message. */
  answered(): void {
    this.#waiting--;
    this.#answeredAt = performance.now();
    this.#lost = undefined;
    this.#isSuspected = false;
    this.#hasReported = false;
    this.checkSoon();
  }

  /** Notes that the application gets a stored message. Call `ended` when its lease ends. */
  took(lease: Lease): void {
    this.#held.add(lease);
  }

  ended(lease: Lease): void {
    this.#held.delete(lease);
    if (!lease.isFinishing) this.#lost = lease;
  }

  /** Starts the checks, which continue while a stall can come about. Call it when a message is buffered. */
  checkSoon(): void {
    if (!this.#isStopped && !this.#hasReported) this.#cancelCheck ??= after(CHECK_MS, () => this.#check());
  }

  stop(): void {
    this.#isStopped = true;
    this.#cancelCheck?.();
  }

  #check(): void {
    this.#cancelCheck = undefined;
    const now = performance.now();
    const buffered = this.watched.buffered();
    this.#bufferedSince = buffered ? Math.min(this.#bufferedSince, now) : Infinity;
    if (this.#waiting) return;
    const reason = this.#held.size ? undefined : this.#reason(buffered, now);
    if (reason && this.#isSuspected) {
      this.#hasReported = true;
      this.#bufferedSince = Infinity;
      this.watched.stalled(reason);
      return;
    }
    this.#isSuspected = !!reason;
    if (buffered || this.#lost || this.#held.size) this.checkSoon();
  }

  #reason(buffered: Lease | undefined, now: number): string | undefined {
    const lost = this.#lost;
    if (lost?.isFinishing) this.#lost = undefined;
    else if (lost?.isExpired && now - this.#answeredAt >= lost.message.lease_ms)
      return `message ${lost.message.id} was not settled within the ack timeout`;
    if (buffered && now - Math.max(this.#answeredAt, this.#bufferedSince) >= buffered.message.lease_ms)
      return "no message was asked for within the ack timeout";
    return undefined;
  }
}
