// Plain consumption of a topic, with explicit acks.

import { DanubeError, TimeoutError } from "./errors.js";
import { StoredMessage } from "./message.js";
import type { Backend } from "./messaging/backend.js";
import { Consumer } from "./messaging/consumer.js";
import { REASON_LEN_MAX } from "./transport/wire.js";
import { checkDataType, type DataType, shortened } from "./values/codec.js";
import { type Duration, millis, type Time, unixMs } from "./values/duration.js";
import type { IntegerReader } from "./values/json.js";
import { uniqueName } from "./values/names.js";
import { checkNames, checkWhole, choice, type Optional } from "./values/options.js";
import { LEASES_MAX } from "./worker.js";
import type { Lease } from "./workers/lease.js";
import type { Feed, Receiver } from "./workers/puller.js";

export type SubscribeOptions<T = unknown> = Optional<{
  /** The default is "shared". */
  type: "shared" | "exclusive" | "failover" | "key_shared";
  /** Where a new subscription starts: "earliest", "latest", an offset or a time. */
  start: number | Time;
  dataType: DataType<T>;
  /** The number of buffered messages. The default is 100. */
  prefetch: number;
}>;

/** A delivered message. It is delivered again unless it is acknowledged within the subscription's ack timeout. */
export class Message<T = unknown> extends StoredMessage<T> {
  readonly attempt: number;
  readonly #lease: Lease;

  /** @internal */
  constructor(lease: Lease, readInteger: IntegerReader, dataType: DataType<T> | undefined) {
    super(lease.message, readInteger, dataType);
    this.attempt = lease.message.attempt;
    this.#lease = lease;
  }

  /** Finishes the message durably. Returns false if the delivery had ended, so that the message may come again. */
  async ack(): Promise<boolean> {
    return this.#lease.finish("ack", {});
  }

  /** Fails this delivery. The subscription's failure policy decides what follows. */
  async nack(reason = "", options: Optional<{ delay: Duration }> = {}): Promise<boolean> {
    checkNames(options, ["delay"]);
    return this.#lease.finish("nack", {
      reason: shortened(reason, REASON_LEN_MAX),
      delay_ms: millis(options.delay ?? 0),
    });
  }
}

class Closed extends DanubeError {}

/** Receives messages until it is closed. Leaving a `for await` loop closes it. */
export class Subscription<T = unknown> implements AsyncIterable<Message<T>>, AsyncDisposable {
  readonly #backend: Backend;
  readonly #feed: Feed;
  readonly #dataType: DataType<T> | undefined;
  readonly #ready: Lease[] = [];
  #error: Error | undefined;

  private constructor(backend: Backend, topic: string, subscription: string, options: SubscribeOptions<T>) {
    const { prefetch = 100, dataType } = options;
    checkWhole("prefetch", prefetch, 1, LEASES_MAX);
    checkDataType(dataType);
    this.#backend = backend;
    this.#dataType = dataType;
    this.#feed = feedOf(backend, topic, subscription, options, {
      // Refilling at half keeps the pulls large.
      capacity: () => (this.#ready.length > prefetch / 2 ? 0 : prefetch - this.#ready.length),
      deliver: (lease) => this.#ready.push(lease),
      fail: (error) => {
        this.#error = error;
        void this.close();
      },
    });
  }

  /** @internal */
  static async open<T>(
    backend: Backend,
    topic: string,
    name: string,
    options: SubscribeOptions<T>,
  ): Promise<Subscription<T>> {
    checkNames(options, ["type", "start", "dataType", "prefetch"]);
    const opened = new Subscription(backend, topic, name, options);
    backend.consumers.add(opened);
    try {
      await backend.transport.within(`the subscription to ${topic}`, {}, () => opened.#feed.start());
      if (opened.#error) throw opened.#error;
      return opened;
    } catch (error) {
      await opened.close();
      throw error;
    }
  }

  /** Returns the next message. No message is lost if the call times out. */
  async receive(options: Optional<{ timeout: Duration }> = {}): Promise<Message<T>> {
    checkNames(options, ["timeout"]);
    const deadline = performance.now() + (options.timeout === undefined ? Infinity : millis(options.timeout));
    const { changed } = this.#feed;
    while (!this.#error) {
      const lease = this.#ready.shift();
      if (lease) {
        lease.stopRenewing();
        changed.notify();
        if (!lease.hasEnded) return new Message(lease, this.#backend.transport.readInteger, this.#dataType);
      } else if (performance.now() >= deadline) throw new TimeoutError("no message has arrived in time");
      else await changed.until(() => this.#ready.length > 0 || !!this.#error, deadline - performance.now());
    }
    throw this.#error;
  }

  /** Releases the unacknowledged messages without using an attempt. */
  async close(): Promise<void> {
    this.#error ??= new Closed("the subscription is closed");
    await this.#feed.close();
    this.#backend.consumers.delete(this);
  }

  async *[Symbol.asyncIterator](): AsyncGenerator<Message<T>, void> {
    try {
      for (;;) yield await this.receive();
    } catch (error) {
      if (!(error instanceof Closed)) throw error;
    } finally {
      await this.close();
    }
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }
}

function feedOf(
  { transport, settler }: Backend,
  topic: string,
  subscription: string,
  options: SubscribeOptions,
  receiver: Receiver,
): Feed {
  const type = choice(options.type ?? "shared").replace("keyshared", "key_shared");
  const position = options.start === undefined ? undefined : positionOf(options.start);
  if (!["shared", "exclusive", "failover", "key_shared"].includes(type)) {
    throw new RangeError(`"${type}" is not shared, exclusive, failover or key_shared`);
  }
  const target = { topic, subscription, consumer: uniqueName(), type, position, create_as: "reliable" } as const;
  return new Consumer(transport, settler, target, receiver);
}

function positionOf(start: number | Time): string {
  if (typeof start === "number") checkWhole("start", start, 0, Number.MAX_SAFE_INTEGER);
  else if (typeof start !== "string" || !/^(earliest|latest)$/i.test(start))
    return `time:${new Date(unixMs(start)).toISOString()}`;
  return typeof start === "number" ? `offset:${start}` : choice(start);
}
