// Holds one delivery: renews its lease, settles it, and notices its loss.
//
// Invariant: a lease is given up only when the broker calls it stale, or after its last confirmed deadline.

import { DanubeError, LeaseLost, StepRefused } from "../errors.js";
import { after, backoffMs, sleep } from "../transport/async.js";
import type { Actions, Entries, Leased, Refusal } from "../transport/wire.js";
import type { Settled, Settler } from "./settler.js";

/** A worker learns of a cancellation only from a renewal, so long leases are renewed this often too. */
const RENEWAL_MS_MAX = 2_000;
const RENEWAL_MS_MIN = 10;
/** The number of `Busy` answers in a row after which a task logs them, once. */
const BUSY_WARNING_AFTER = 3;

class EntriesRefused extends DanubeError {
  constructor(readonly refusal: Refusal) {
    super(refusal.message);
  }
}

export class Lease {
  hasEnded = false;
  /** Called if the lease is lost before `finish`. */
  onLost: ((error: LeaseLost) => void) | undefined;
  onEnded: (() => void) | undefined;
  /** The number of tasks of its own queue for which the handler now waits. */
  ownWaits = 0;
  onOwnWait: ((lease: Lease) => void) | undefined;
  /** The time limit of the attempt counts from this time, if it is later than the attempt's start. */
  excusedUntil = -Infinity;
  #isRenewed = true;
  #hasWarned = false;
  #deadline = Infinity;
  #cancelTimer: (() => void) | undefined;
  #last: Promise<unknown> = Promise.resolve();
  #unsent: { fields: Actions["extend"]; isApplied: Promise<boolean> } | undefined;
  #finished: Promise<boolean> | undefined;

  constructor(
    readonly message: Leased,
    private readonly settler: Settler,
    private readonly onEnd: (lease: Lease) => void,
  ) {
    // A message of a topic that stores nothing has no receipt, and needs no settlement.
    if (!message.receipt) return;
    this.#granted(message.lease_ms);
    settler.onLease?.({ receipt: message.receipt, isHeld: true });
  }

  /** Extends the lease, with a progress report. Reports that wait to be sent are merged. Throws `LeaseLost`. */
  async report({ status, checkpoint }: Omit<Actions["extend"], "lease_ms"> = {}): Promise<void> {
    const fields = this.#unsent?.fields ?? { lease_ms: this.message.lease_ms };
    fields.status = status ?? fields.status;
    fields.checkpoint = checkpoint ?? fields.checkpoint;
    this.#unsent ??= { fields, isApplied: this.#send("extend", fields) };
    if (!(await this.#unsent.isApplied)) throw this.#lostError();
  }

  /** Appends to the task's step log and output, or returns why nothing was appended. Throws `LeaseLost`. */
  async append(entries: Entries): Promise<Refusal | undefined> {
    if (!this.message.receipt) return { type: "Unsupported", message: "the topic stores nothing" };
    try {
      if (!this.#finished && (await this.#sendUntilAdmitted("append", entries))) return undefined;
    } catch (error) {
      if (error instanceof EntriesRefused) return error.refusal;
      throw error;
    }
    throw this.#lostError();
  }

  countOwnWait(change: number): Promise<void> {
    this.ownWaits += change;
    this.onOwnWait?.(this);
    return Promise.resolve();
  }

  /** Extends the attempt's time limit to allow for up to `ms` of work that has a separate timeout, such as a step. */
  allowTime(ms: number): Promise<void> {
    this.excusedUntil = Math.max(this.excusedUntil, performance.now() + ms);
    return Promise.resolve();
  }

  /**
   * Puts the lease on standby, where the worker's death costs the task no attempt, or ends that with `start`. Returns
   * false if the delivery has ended, or is ending.
   */
  async changeStandby(action: "start" | "standby"): Promise<boolean> {
    return !this.#finished && (await this.#send(action, {})) && !this.isFinishing;
  }

  /** Is settled once the broker has responded to all that was sent so far. */
  get flushed(): Promise<unknown> {
    return this.#last;
  }

  get isFinishing(): boolean {
    return !!this.#finished;
  }

  /** Whether the last confirmed deadline has passed, even if a blocked event loop has kept the lease from ending. */
  get isExpired(): boolean {
    return performance.now() >= this.#deadline;
  }

  /** Tells the broker soon that the application has the message, which restarts the ack timeout. */
  reportStart(): void {
    this.settler.startSoon(this);
  }

  /** Applies the response to `reportStart`. */
  started({ isStale, leaseMs }: Settled): void {
    if (this.#finished || this.hasEnded) return;
    if (isStale) this.end();
    else if (leaseMs) this.#granted(leaseMs);
  }

  /** Lets the lease run out unless it is settled. */
  stopRenewing(): void {
    this.#isRenewed = false;
    // Without a deadline, its owner would keep it for ever.
    if (!this.message.receipt) this.onEnd(this);
  }

  /** Ends the delivery. Returns false if it had ended otherwise. Only the first call that is not refused counts. */
  finish<A extends keyof Actions>(action: A, fields: Actions[A]): Promise<boolean> {
    this.onLost = undefined;
    this.stopRenewing();
    const usesLog = "record" in fields || "seen" in fields;
    return (this.#finished ??= (usesLog ? this.#sendUntilAdmitted(action, fields) : this.#send(action, fields)).then(
      (isApplied) => {
        this.end();
        return isApplied;
      },
      (error: unknown) => {
        this.#finished = undefined;
        if (!(error instanceof EntriesRefused)) throw error;
        const { record, reason = action } = fields as Partial<Entries & { reason: string }>;
        throw new StepRefused(record?.at(-1)?.name ?? reason, error.refusal.type, error.message);
      },
    ));
  }

  /** Returns the message to its queue without using an attempt, unless it is being settled. */
  release(cause = "the worker stops"): void {
    this.onLost?.(new LeaseLost(`task ${this.message.id} returns to its queue, because ${cause}`));
    if (this.#finished) return;
    this.finish("extend", { lease_ms: 0 }).catch(() => this.end());
    this.#finished = Promise.resolve(false);
  }

  end(): void {
    if (this.hasEnded) return;
    this.hasEnded = true;
    this.#cancelTimer?.();
    this.settler.onLease?.({ receipt: this.message.receipt, isHeld: false });
    this.onLost?.(this.#lostError());
    this.onEnded?.();
    this.onEnd(this);
  }

  #lostError(): LeaseLost {
    return new LeaseLost(`task ${this.message.id} was cancelled or parked, or its lease ran out`);
  }

  /** Repeats a settlement while the broker is busy. Renewals are sent in between. */
  async #sendUntilAdmitted<A extends keyof Actions>(action: A, fields: Actions[A]): Promise<boolean> {
    for (let failures = 0; ; failures++) {
      try {
        return await this.#send(action, fields);
      } catch (error) {
        if (!(error instanceof EntriesRefused && error.refusal.type === "Busy")) throw error;
        if (failures + 1 === BUSY_WARNING_AFTER && !this.#hasWarned) {
          this.#hasWarned = true;
          const { logger } = this.settler.transport;
          logger.warn(`task ${this.message.id} cannot store steps or output, retrying: ${error.message}`);
        }
      }
      await sleep(backoffMs(failures));
    }
  }

  #send<A extends keyof Actions>(action: A, fields: Actions[A]): Promise<boolean> {
    const send = async () => {
      if (this.#unsent?.fields === fields) this.#unsent = undefined;
      if (!this.message.receipt) return !this.hasEnded;
      const { isStale, leaseMs, refusal } = await this.settler.send(this, action, fields);
      if (refusal && !isStale) throw new EntriesRefused(refusal);
      if (isStale) this.end();
      else if (leaseMs && !this.hasEnded) this.#granted(leaseMs);
      return !isStale;
    };
    const sent = this.#last.then(send, send);
    this.#last = sent;
    return sent;
  }

  #granted(leaseMs: number): void {
    const deadline = performance.now() + leaseMs;
    this.#deadline = deadline;
    const intervalMs = Math.max(RENEWAL_MS_MIN, Math.min(RENEWAL_MS_MAX, Math.floor(leaseMs / 3)));
    let isRenewing = false;
    const tick = () => {
      const leftMs = deadline - performance.now();
      // The last interval lets a response be read that arrived while the event loop was blocked.
      this.#cancelTimer =
        leftMs > 0 ? after(Math.min(intervalMs, leftMs), tick) : after(RENEWAL_MS_MIN, () => this.end());
      if (!this.#isRenewed || isRenewing) return;
      isRenewing = true;
      // After a refusal, such as that of an expired token, the next tick tries again.
      this.report().catch(() => (isRenewing = false));
    };
    this.#cancelTimer?.();
    this.#cancelTimer = after(intervalMs, tick);
  }
}
