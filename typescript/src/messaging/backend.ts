// The parts that a client's calls, workers and subscriptions share until the client is closed.

import { Refused } from "../errors.js";
import { concernsSchema } from "../transport/reasons.js";
import { type Limits, type Settings, Transport } from "../transport/transport.js";
import type { NewSignal, Probe } from "../transport/wire.js";
import { randomHex, topicName, topicPath } from "../values/names.js";
import { namingOf } from "../values/naming.js";
import type { Attributes, ChildOptions, SubmitOptions } from "../values/options.js";
import { Settler } from "../workers/settler.js";
import { draftOfTask, Encoder } from "./encoder.js";
import { Publisher } from "./publisher.js";
import { Replies } from "./replies.js";
import { Results } from "./results.js";
import { type Start, Starter } from "./sessions.js";

export class Backend {
  readonly transport: Transport;
  readonly publisher: Publisher;
  readonly encoder: Encoder;
  readonly settler: Settler;
  readonly results: Results;
  readonly replies: Replies;
  /** The running workers and open subscriptions. */
  readonly consumers = new Set<{ close(): Promise<void> }>();
  /** The pending calls that ask whether a topic has consumers, by topic. Concurrent requests share one call. */
  readonly probes = new Map<string, Promise<Probe>>();
  readonly #starter: Starter;

  constructor(settings: Settings) {
    this.transport = new Transport(settings);
    this.publisher = new Publisher(this.transport);
    this.encoder = new Encoder(this.transport, this.publisher);
    this.settler = new Settler(this.transport);
    this.replies = new Replies(this.transport, this.settler);
    this.results = new Results(this.transport);
    this.#starter = new Starter(this.transport);
  }

  /** Submits a task, and returns its id. Only a task with a name takes a `signal`. */
  submit(topic: string, data: unknown, given: SubmitOptions, signal?: NewSignal): Promise<string> {
    const { taskName, restart, options } = namingOf(given);
    if (taskName !== undefined)
      return this.#start(topic, data, options, { taskName, restart, signal, requestId: randomHex(16) });
    if (signal) throw new TypeError("a middleware has removed the `taskName` of a signal with `start`");
    return this.prepare(topic, data, options)();
  }

  async #start(topic: string, data: unknown, options: ChildOptions, start: Start): Promise<string> {
    const draft = draftOfTask(data, options);
    const message = await this.encoder.encode(topic, draft);
    try {
      return await this.#starter.start(topic, message, start).catch(async (error: unknown) => {
        if (message.schema_id !== undefined || !(error instanceof Refused && concernsSchema(error))) throw error;
        // The queue may have begun to enforce a schema.
        const encoded = await this.encoder.encode(topic, draft, { isFresh: true });
        if (encoded.schema_id === undefined) throw error;
        return this.#starter.start(topic, encoded, start);
      });
    } catch (error) {
      this.encoder.noteFailure(topic, draft, error);
      throw error;
    }
  }

  /** Checks and encodes a task. Returns the function that submits it, with any further attributes. */
  prepare(
    topic: string,
    data: unknown,
    options: ChildOptions,
    mustStore = true,
  ): (limits?: Limits, added?: Attributes) => Promise<string> {
    const name = topicName(topic);
    const draft = draftOfTask(data, options);
    return (limits, added) => {
      if (added) draft.message.attributes = { ...draft.message.attributes, ...added };
      return this.encoder.send(name, draft, { must_store: mustStore }, limits);
    };
  }

  /** Posts to a route that needs its topic to exist, and creates a missing topic as a task queue. */
  async configure(topic: string, action: string, body: object): Promise<void> {
    try {
      await this.transport.call(topicPath(topic, action), body);
    } catch (error) {
      if (!(error instanceof Refused && error.kind === "not_found")) throw error;
      await this.transport.call(topicPath(topic, "create"), {});
      await this.transport.call(topicPath(topic, action), body);
    }
  }
}
