// The parts that a client's calls, workers and subscriptions share until the client is closed.

import { encodeLabelled } from "./codec.js";
import { Refused } from "./errors.js";
import { topicName, topicPath } from "./names.js";
import { attributesOf, type Options, PREFIX } from "./options.js";
import { Publisher } from "./publisher.js";
import { Results } from "./results.js";
import { Settler } from "./settler.js";
import { type Limits, type Settings, Transport } from "./transport.js";

export class Backend {
  readonly transport: Transport;
  readonly publisher: Publisher;
  readonly settler: Settler;
  readonly results: Results;
  /** The running workers and open subscriptions. */
  readonly consumers = new Set<{ close(): Promise<void> }>();
  /** The probes under way, by topic, which concurrent requests share. */
  readonly probes = new Map<string, Promise<{ has_consumers: boolean }>>();

  constructor(settings: Settings) {
    this.transport = new Transport(settings);
    this.publisher = new Publisher(this.transport);
    this.settler = new Settler(this.transport);
    this.results = new Results(this.transport);
  }

  /** Checks and encodes a task. Returns the function that submits it. */
  prepare(topic: string, data: unknown, options: Options): (limits?: Limits) => Promise<string> {
    const name = topicName(topic);
    const attributes = attributesOf(options);
    const message = { ...encodeLabelled(data, attributes), attributes, key: attributes[`${PREFIX}fairness-key`] };
    return (limits) => this.publisher.send(name, message, { must_store: true, schema: options.schema }, limits);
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
