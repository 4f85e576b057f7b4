// Publishes in order. Each topic has one batch under way, and the messages that arrive meanwhile form the next.
// A batch that may have been stored is repeated unchanged, so that the broker recognises its sequence number.

import { DanubeError, Refused, Unavailable } from "../errors.js";
import { TooLarge } from "../transport/answers.js";
import { backoffMs, Deferred, sleep } from "../transport/async.js";
import { jsonArray } from "../transport/batch.js";
import { concernsSchema, MESSAGE_TOO_LARGE } from "../transport/reasons.js";
import { errorOf, isExhausted, isUnsent, type Limits, type Transport } from "../transport/transport.js";
import type { NewMessage } from "../transport/wire.js";
import { exceeds } from "../values/codec.js";
import type { Optional } from "../values/options.js";
import { type Batch, BatchSender, type Source } from "./batch-sender.js";

export const MESSAGE_LEN_MAX = 4 << 20;
/** Beyond this, the producer that was created first is forgotten, and its topic gets a new one. */
const PRODUCERS_MAX = 10_000;

type BatchOptions = Optional<{ schema: string; must_store: boolean; create_as: "reliable" | "non_reliable" }>;

/** Encodes a message by its topic's present schema. Returns undefined if `stored` is settled instead. */
export type Reencoder = (stored: Deferred<string>) => Promise<NewMessage | undefined>;

interface Entry {
  json: string;
  stored: Deferred<string>;
  hasSchema: boolean;
  /** Set while the message may be encoded and sent once more, if its topic has begun to enforce a schema. */
  reencode: Reencoder | undefined;
  /** Whether the topic has refused it for that reason, and has certainly not stored it. */
  isOutdated?: boolean;
}

interface NumberedBatch extends Batch {
  entries: Entry[];
  /** Whether an earlier request may have stored this batch. */
  isInDoubt: boolean;
}

interface Route {
  topic: string;
  options: BatchOptions;
  waiting: Entry[];
  /** The batch that was formed last. */
  batch: NumberedBatch;
}

interface Producer {
  name: string;
  nextSequence: number;
}

/**
 * What became of the messages that a request has left pending.
 * - `unstored`: this request has not stored them.
 * - `throttled`: the whole request has met a limit. A forwarding broker may have tried it before.
 * - `unknown`: they may be stored.
 */
type Outcome = "unstored" | "throttled" | "unknown";

export class Publisher {
  readonly #routes = new Map<string, Route>();
  readonly #producers = new Map<string, Producer>();
  readonly #sender: BatchSender;

  constructor(private readonly transport: Transport) {
    this.#sender = new BatchSender(transport);
  }

  /** Returns the message's id once it is stored. A caller whose time limit is already running passes its promise. */
  send(
    topic: string,
    message: NewMessage,
    options: BatchOptions,
    limits?: Limits | Deferred<string>,
    reencode?: Reencoder,
  ): Promise<string> {
    checkMessageSize(topic, message);
    const key = JSON.stringify(options) + topic;
    const route = this.#routes.get(key) ?? { topic, options, waiting: [], batch: emptyBatch() };
    const stored =
      limits instanceof Deferred ? limits : this.transport.defer<string>(`a publish to ${topic}`, limits, topic);
    route.waiting.push(entryOf(message, stored, reencode));
    if (!this.#routes.has(key)) void this.#drain(key, route);
    return stored.promise;
  }

  #producer(key: string): Producer {
    const producer = this.#producers.get(key) ?? { name: crypto.randomUUID(), nextSequence: 1 };
    const [oldest = ""] = this.#producers.set(key, producer).keys();
    if (this.#producers.size > PRODUCERS_MAX) this.#producers.delete(oldest);
    return producer;
  }

  async #drain(key: string, route: Route): Promise<void> {
    this.#routes.set(key, route);
    const producer = this.#producer(key);
    const source: Source = {
      topic: route.topic,
      mayShare: route.options.must_store === true,
      seal: () => this.#seal(route, producer),
    };
    for (let failures = 0; route.waiting.length || route.batch.entries.some(isPending);) {
      const outcome = await this.#post(route, source);
      const { batch } = route;
      const pending = batch.entries.filter(isPending);
      const hasFailed = pending.some(({ isOutdated }) => !isOutdated);
      if (pending.length) {
        batch.isInDoubt ||= outcome === "unknown";
        // A new request leaves out what is stored or abandoned, and may select other partitions.
        const isUnstored = !hasFailed || (outcome === "unstored" && !batch.isInDoubt);
        const returned = isUnstored ? batch.entries.splice(0) : [];
        const renewed = await Promise.all(returned.map((entry) => renew(route.topic, entry)));
        route.waiting = [...renewed, ...route.waiting].filter(isPending);
      }
      if (hasFailed) await sleep(backoffMs(failures++), this.transport.closed);
      else failures = 0;
    }
    this.#routes.delete(key);
  }

  /** Returns the topic's current batch while it has pending messages, and otherwise forms the next. */
  #seal(route: Route, producer: Producer): Batch {
    if (route.batch.entries.some(isPending)) return route.batch;
    const entries = this.transport.batchSize.take(route.waiting).filter(isPending);
    route.waiting.unshift(...entries.splice(lengthInOrder(entries)));
    const fields = { ...route.options, producer: producer.name, sequence: producer.nextSequence };
    const json = `${JSON.stringify(fields).slice(0, -1)},"messages":${jsonArray(entries)}}`;
    producer.nextSequence += entries.length;
    route.batch = { entries, json, count: entries.length, isInDoubt: false };
    return route.batch;
  }

  /** Sends the topic's current batch, and settles the promise of each message that need not be sent again. */
  async #post(route: Route, source: Source): Promise<Outcome> {
    const fail = ({ stored }: Entry, error: unknown) => {
      if (error instanceof Unavailable) this.transport.notePublishFailure(route.topic, error);
      else stored.reject(error);
    };
    try {
      const results = await this.#sender.send(source);
      let outcome: Outcome = "unstored";
      for (const [index, entry] of route.batch.entries.entries()) {
        const result = results[index];
        if (result && "id" in result) entry.stored.resolve(result.id);
        else {
          const error = result && errorOf(result.error);
          const lacksSchema = entry.reencode && error instanceof Refused && concernsSchema(error);
          // The refusal of a repeat does not show that the message was not stored before.
          if (lacksSchema && !route.batch.isInDoubt) entry.isOutdated = true;
          if (entry.isOutdated) continue;
          if (error) fail(entry, lacksSchema ? unrepeatable(route.topic, error) : error);
          if (isPending(entry) && result?.error.kind !== "exhausted") outcome = "unknown";
        }
      }
      return outcome;
    } catch (error) {
      const { entries, isInDoubt } = route.batch;
      if (error instanceof TooLarge && entries.length > 1) {
        this.transport.batchSize.shrink(entries);
        if (!isInDoubt) return "unstored";
      }
      // A batch that may have been stored cannot be split, because the broker would not recognise the parts as repeats.
      const isUnrepeatable = error instanceof TooLarge && isInDoubt;
      const reported = isUnrepeatable ? unrepeatable(route.topic, error) : error;
      for (const entry of entries) fail(entry, reported);
      if (isUnsent(error)) return "unstored";
      return isExhausted(error) ? "throttled" : "unknown";
    }
  }
}

export function checkMessageSize(topic: string, message: NewMessage): void {
  if (exceeds(message, MESSAGE_LEN_MAX)) {
    const problem = `a message for ${topic} has more than ${MESSAGE_LEN_MAX} bytes; send a reference to the data`;
    throw new Refused(problem, "invalid", MESSAGE_TOO_LARGE);
  }
}

function unrepeatable(topic: string, refusal: Error): DanubeError {
  return new DanubeError(`a publish to ${topic} may have been stored, and cannot be repeated: ${refusal.message}`);
}

function entryOf(message: NewMessage, stored: Deferred<string>, reencode?: Reencoder): Entry {
  return { json: JSON.stringify(message), stored, hasSchema: message.schema_id !== undefined, reencode };
}

/** Returns how many entries can share a batch. One with a schema would overtake an earlier one that is sent again. */
function lengthInOrder(entries: Entry[]): number {
  const first = entries.findIndex(({ reencode }) => reencode);
  const overtaking = first < 0 ? -1 : entries.findIndex(({ hasSchema }, index) => hasSchema && index > first);
  return overtaking < 0 ? entries.length : overtaking;
}

/** Returns the entry to send in place of one that was not stored. */
async function renew(topic: string, entry: Entry): Promise<Entry> {
  const { stored, isOutdated, reencode } = entry;
  const message = isOutdated ? await reencode?.(stored) : undefined;
  if (!message) return entry;
  try {
    checkMessageSize(topic, message);
  } catch (error) {
    stored.reject(error);
  }
  return entryOf(message, stored);
}

function emptyBatch(): NumberedBatch {
  return { entries: [], json: "", count: 0, isInDoubt: false };
}

function isPending({ stored }: Entry): boolean {
  return !stored.isDone;
}
