// Tracks the messages that the application of a loop has taken and not settled.
//
// If the loop ends, they decide which message is blamed. A suspect, a message that was in hand at an earlier failure, is
// passed on alone, so that the next failure shows the culprit.

import type { Lease } from "../workers/lease.js";

/**
 * Once a message has been in hand for a third of its lease, suspects no longer wait for each other. An application that
 * settles only full batches would otherwise let the leases end.
 */
const ISOLATION_DIVISOR = 3;
const LOOP_ENDED = "the loop ended before the message was acknowledged";

export class InHand {
  /** Each lease, with the time until which it can keep a suspect waiting. */
  readonly #leases = new Map<Lease, number>();
  readonly #suspects = new Set<Lease>();

  /** Notes that the application gets a stored message. Call `ended` when its lease ends. */
  took(lease: Lease): void {
    this.#leases.set(lease, performance.now() + lease.message.lease_ms / ISOLATION_DIVISOR);
    if (lease.message.runs_alone) this.#suspects.add(lease);
  }

  ended(lease: Lease): void {
    this.#leases.delete(lease);
    this.#suspects.delete(lease);
  }

  /** Returns for how long `next` must wait, unless the messages in hand are settled sooner. */
  holdsBackMs(next: Lease): number {
    if (!next.message.runs_alone && !this.#suspects.size) return 0;
    const [oldest] = this.#leases.values();
    return oldest === undefined ? 0 : Math.max(0, oldest - performance.now());
  }

  /** Fails the only unsettled message. If there are several, asks the broker to send them again one at a time. */
  async fail(): Promise<void> {
    const unsettled = [...this.#leases.keys()].filter((lease) => !lease.isFinishing);
    const [first, second] = unsettled;
    if (second) await Promise.allSettled(unsettled.map((lease) => lease.changeStandby("standby")));
    else first?.finish("nack", { reason: LOOP_ENDED }).catch(() => first.end());
  }
}
