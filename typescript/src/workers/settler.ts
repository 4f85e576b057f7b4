// Sends the settlements of one turn of the event loop together, and retries them through outages.

import { Refused, Unavailable } from "../errors.js";
import { TooLarge } from "../transport/answers.js";
import { after, backoffMs, Deferred, nextTurn, sleep } from "../transport/async.js";
import { groupBy, jsonArray } from "../transport/batch.js";
import type { Transport } from "../transport/transport.js";
import type { Actions, Entries, Leased, Refusal } from "../transport/wire.js";
import { parseTaskId } from "../values/names.js";

const FIRST_RESPONSE_MS_MAX = 5_000;
/** How long the report of a start waits for a request that it can join, or for a settlement that makes it needless. */
const START_DELAY_MS = 100;

export interface Settled {
  isStale: boolean;
  /** The duration that an extension was granted. */
  leaseMs?: number | undefined;
  refusal?: Refusal | undefined;
}

interface Holder {
  message: Leased;
  hasEnded: boolean;
}

interface Starter extends Holder {
  readonly isFinishing: boolean;
  started(settled: Settled): void;
}

/** An element of one of the lists in a request to `/v1/settle`, such as an ack. */
interface Item {
  action: string;
  json: string;
}

interface Entry extends Item {
  holder: Holder;
  /** Set if the settlement has several items, which must be in one request. `json` then only gives their size. */
  items?: Item[];
  count?: number;
  settled: Deferred<Settled>;
}

interface Answer {
  stale: string[];
  extended?: { receipt: string; lease_ms: number }[];
  refused?: (Refusal & { receipt: string })[];
}

export interface LeaseChange {
  receipt: string;
  isHeld: boolean;
}

export class Settler {
  /** Called when a lease of this client begins or ends. */
  onLease: ((change: LeaseChange) => void) | undefined;
  readonly #waiting: Entry[] = [];
  readonly #starts: Starter[] = [];
  /** When the timer that reports `#starts` fires. Infinite without one. */
  #startsDueAt = Infinity;
  #cancelStartTimer: (() => void) | undefined;

  constructor(readonly transport: Transport) {}

  /** Sends a settlement until it is confirmed or its lease has ended. A lease may have only one under way. */
  send<A extends keyof Actions>(holder: Holder, action: A, fields: Actions[A]): Promise<Settled> {
    const settled = new Deferred<Settled>();
    const { receipt } = holder.message;
    const entry: Entry = { holder, action, json: "", settled };
    if ("record" in fields) {
      entry.items = itemsOf(receipt, action, fields);
      entry.count = entry.items.length;
      entry.json = jsonArray(entry.items);
    } else entry.json = JSON.stringify(action === "start" || action === "standby" ? receipt : { receipt, ...fields });
    if (this.#waiting.push(entry) === 1) void this.#flush();
    return settled.promise;
  }

  /** Reports a start with the next request, or after a short time, unless the message is being settled by then. */
  startSoon(starter: Starter): void {
    this.#starts.push(starter);
    const delayMs = Math.min(START_DELAY_MS, starter.message.lease_ms / 4);
    const dueAt = performance.now() + delayMs;
    if (dueAt >= this.#startsDueAt) return;
    this.#startsDueAt = dueAt;
    this.#cancelStartTimer?.();
    this.#cancelStartTimer = after(delayMs, () => {
      this.#startsDueAt = Infinity;
      this.#addStarts();
    });
  }

  /** Starts bypass their leases' order of requests, so that no ack has to wait for one. */
  #addStarts(): void {
    for (const starter of this.#starts.splice(0)) {
      if (starter.hasEnded || starter.isFinishing) continue;
      this.send(starter, "start", {}).then(
        (settled) => starter.started(settled),
        () => undefined,
      );
    }
  }

  async #flush(): Promise<void> {
    await nextTurn();
    this.#addStarts();
    const waiting = this.#waiting.splice(0);
    while (waiting.length) void this.#deliver(this.transport.batchSize.take(waiting), 0);
  }

  async #deliver(entries: Entry[], failures: number): Promise<void> {
    for (const { holder, settled } of entries) if (holder.hasEnded) settled.resolve({ isStale: true });
    const batch = entries.filter(({ settled }) => !settled.isDone);
    try {
      if (batch.length) await this.#post(batch, responseMs(batch, failures));
    } catch (error) {
      if (error instanceof Unavailable) {
        await sleep(backoffMs(failures), this.transport.closed);
        // An unavailable partition must not hold up the others.
        const groups = groupBy(batch, ({ holder }) => parseTaskId(holder.message.id).partition);
        for (const group of groups.values()) void this.#deliver(group, failures + 1);
      } else if (error instanceof Refused && batch.length > 1) {
        if (error instanceof TooLarge) this.transport.batchSize.shrink(batch);
        // One bad settlement fails the whole request.
        await this.#deliver(batch.splice(0, batch.length >> 1), failures);
        await this.#deliver(batch, failures);
      } else for (const entry of batch) fail(entry, error);
    }
  }

  async #post(batch: Entry[], timeoutMs: number): Promise<void> {
    const all = batch.flatMap((entry): Item | Item[] => entry.items ?? entry);
    const lists = [...groupBy(all, ({ action }) => action)].map(([action, items]) => `"${action}":${jsonArray(items)}`);
    const answer = await this.transport.once<Answer>("/v1/settle", `{${lists.join()}}`, {
      timeoutMs,
      // Without this, a broker of 0.4.0 would cap a nack's delay.
      headers: batch.some(({ action }) => action === "nack") ? { "x-danube-exact-delays": "true" } : {},
    });
    const stale = new Set(answer.stale);
    const granted = new Map(answer.extended?.map(({ receipt, lease_ms }) => [receipt, lease_ms]));
    const refused = new Map(answer.refused?.map(({ receipt, type, message }) => [receipt, { type, message }]));
    for (const { holder, settled } of batch) {
      const { receipt } = holder.message;
      settled.resolve({ isStale: stale.has(receipt), leaseMs: granted.get(receipt), refusal: refused.get(receipt) });
    }
  }
}

function itemsOf(receipt: string, action: string, { emit = [], record = [], ...rest }: Partial<Entries>): Item[] {
  const outputs = emit.map(({ chunks, ...fields }) => ({
    action: "emit",
    json: `${JSON.stringify({ receipt, ...fields }).slice(0, -1)},"chunks":[${chunks.join()}]}`,
  }));
  const steps = record.map((step) => ({ action: "record", json: JSON.stringify({ receipt, ...step }) }));
  const last = action === "append" ? [] : [{ action, json: JSON.stringify({ receipt, ...rest }) }];
  return [...outputs, ...steps, ...last];
}

/**
 * Fails a settlement. If the whole request was invalid, its step log entries count as refused rather than in doubt,
 * because no repeat of that request can have stored them.
 */
function fail({ items, settled }: Entry, error: unknown): void {
  const refuse = (type: string, message: string) => settled.resolve({ isStale: false, refusal: { type, message } });
  if (!items || !(error instanceof Refused && error.kind === "invalid")) settled.reject(error);
  else if (error instanceof TooLarge) refuse("StepTooLarge", error.message);
  else refuse("Invalid", error.message);
}

/** Returns a request's timeout. The first leaves time to retry within every lease, if a broker or a partition stalls. */
function responseMs(batch: Entry[], failures: number): number {
  const first = Math.min(FIRST_RESPONSE_MS_MAX, ...batch.map(({ holder }) => Math.ceil(holder.message.lease_ms / 4)));
  return first * Math.min(4, 1 + failures);
}
