// A client's one subscription on a reply topic, and the requests that wait there.
//
// Invariant: a correlation id cannot be guessed, and counts once.

import { after, Deferred, onAbort } from "../transport/async.js";
import { BATCH_MAX } from "../transport/batch.js";
import type { Transport } from "../transport/transport.js";
import type { Stored } from "../transport/wire.js";
import { randomHex } from "../values/names.js";
import { PREFIX } from "../values/options.js";
import type { Lease } from "../workers/lease.js";
import type { Receiver } from "../workers/puller.js";
import type { Settler } from "../workers/settler.js";
import { Consumer } from "./consumer.js";
import { Decoder } from "./decoder.js";

export const CORRELATION_ID = `${PREFIX}correlation-id`;
/** How long the subscription outlasts its last request. It keeps the process alive meanwhile. */
const LINGER_MS = 1_000;

export class Replies {
  readonly #listeners = new Map<string, Listener>();
  /** By this prefix the broker knows that the subscription ends with its consumer, if the topic stores nothing. */
  readonly #subscription = `rr-sub-${randomHex(8)}`;

  constructor(
    private readonly transport: Transport,
    private readonly settler: Settler,
  ) {}

  /** Returns the future reply once it cannot be missed. It is awaited until `signal` is aborted. */
  async expect(topic: string, correlation: string, signal: AbortSignal): Promise<Deferred<Stored>> {
    // The subscription has one consumer at a time.
    await this.#listeners.get(topic)?.closing;
    const listener = this.#listeners.get(topic) ?? this.#listen(topic);
    const reply = listener.expect(correlation);
    reply.onEnd(onAbort(signal, (reason) => reply.reject(reason)));
    await Promise.race([reply.promise, listener.started]);
    return reply;
  }

  #listen(topic: string): Listener {
    const target = {
      topic,
      subscription: this.#subscription,
      consumer: this.#subscription,
      type: "exclusive",
      create_as: "non_reliable",
    } as const;
    const listener = new Listener(
      (receiver) =>
        new Consumer(this.transport, this.settler, new Decoder(this.transport, undefined), target, receiver),
      () => this.#listeners.delete(topic),
    );
    this.#listeners.set(topic, listener);
    return listener;
  }
}

class Listener implements Receiver {
  readonly started: Promise<void>;
  closing: Promise<unknown> | undefined;
  readonly #consumer: Consumer;
  readonly #waiting = new Map<string, Deferred<Stored>>();
  #cancelLinger: (() => void) | undefined;

  constructor(
    consume: (receiver: Receiver) => Consumer,
    private readonly onClosed: () => unknown,
  ) {
    this.#consumer = consume(this);
    this.started = this.#consumer.start();
  }

  expect(correlation: string): Deferred<Stored> {
    const reply = new Deferred<Stored>();
    this.#cancelLinger?.();
    this.#waiting.set(correlation, reply);
    reply.onEnd(() => {
      this.#waiting.delete(correlation);
      if (!this.#waiting.size && !this.closing) this.#cancelLinger = after(LINGER_MS, () => this.#close());
    });
    return reply;
  }

  capacity(): number {
    return BATCH_MAX;
  }

  deliver(lease: Lease): void {
    this.#waiting.get(lease.message.attributes[CORRELATION_ID] ?? "")?.resolve(lease.message);
    lease.finish("ack", {}).catch(() => lease.end());
  }

  fail(error: Error): void {
    this.#close();
    for (const reply of this.#waiting.values()) reply.reject(error);
  }

  #close(): void {
    this.#cancelLinger?.();
    this.closing ??= this.#consumer.close().then(this.onClosed);
  }
}
