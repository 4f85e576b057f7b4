// What the steps of a delivery need from a broker. A test context provides it without one.

import type { Client } from "../client.js";
import type { Delivery } from "../context.js";
import { currentTask, logFields } from "../current.js";
import type { Parked } from "../errors.js";
import { draftOfTask } from "../messaging/encoder.js";
import { sending } from "../messaging/sending.js";
import { readPage } from "../messaging/task-steps.js";
import type { Entries, LogPage, NewMessage, Refusal } from "../transport/wire.js";
import { topicName } from "../values/names.js";
import type { ChildOptions, Options, SubmitOptions } from "../values/options.js";
import { PREDECESSOR_VERSION } from "../values/schema-options.js";
import type { Mutations } from "./test-mutations.js";

/** A task that the handler submitted, requested or spawned. */
export interface Submitted {
  topic: string;
  data: unknown;
  options: SubmitOptions;
}

/**
 * Which lookup may show that a child's queue enforces no schema: any of the last minute, one of this delivery, or only
 * a new one. A refusal that comes with the ack cannot be corrected, so the children of an ack take `delivery`.
 */
export type Freshness = "recent" | "delivery" | "new";

export interface StepHost {
  /** Stores all entries, or none if it returns a refusal. */
  append(entries: Entries): Promise<Refusal | undefined>;
  read(after: number, signal: AbortSignal): Promise<LogPage>;
  /** Returns a child as the message that the broker is to publish. `options` include its place in the tree. */
  encodeChild(child: Submitted, options: ChildOptions, freshness: Freshness): Promise<NewMessage>;
  warn(message: string, frames?: string[]): void;
  /** Set only under `danube-tasks check`, where an unrecorded step blocks for ever instead of running its function. */
  dryRun?: {
    diverged(reason: string): void;
    /** Reports a recorded value, or a signal, that does not fit its type. */
    misfit(tag: string, name: string, message: string): void;
  };
  /** Set only under `TestContext`, which simulates the broker. */
  simulation?: {
    /** Whether the handler is abandoned after each recorded entry, and run again from the top. */
    restarts: boolean;
    /** Set only with `restarts`. */
    mutations?: Mutations | undefined;
    /** Returns the names of the armed deferred tasks. In a test, a successor's log has no inherited ones. */
    deferredNames(): string[];
    /**
     * Waits in virtual time until the task can continue. It replaces parking if a test has called the handler directly.
     */
    wait(parked: Parked): Promise<void>;
  };
}

export function brokerHost(client: Client, delivery: Delivery, subscription: string): StepHost {
  const { transport, encoder } = client.backend;
  const { message } = delivery;
  const lookedUp = new Set<string>();
  return {
    append: async (entries) => {
      return delivery.append ? delivery.append(entries) : { type: "Unsupported", message: "the task has no lease" };
    },
    // The read has no timeout. During an outage it is retried until the lease is lost.
    read: (after, signal) => readPage(transport, message.id, subscription, after, { timeoutMs: Infinity, signal }),
    encodeChild: async ({ topic, data }, options, freshness) => {
      const name = topicName(topic);
      let encoded!: NewMessage;
      const encode = async (final: Options) => {
        const isFresh = freshness === "new" || (freshness === "delivery" && !lookedUp.has(name));
        encoded = await encoder.encode(name, draftOfTask(data, final), { isFresh });
        if (isFresh) lookedUp.add(name);
        // The version 0 asks for a refusal, which would fail the task for good if it came with the ack.
        if (freshness === "delivery" && encoded.schema_version === 0) delete encoded.schema_version;
      };
      // Only a workflow's children get Sentry's trace attributes. Those could push the children of existing plain
      // workers over the size limits of the topic, the ack and the step log.
      const mayGrow = !!currentTask()?.workflow;
      await sending("submit", name, data, options, encode, mayGrow);
      const readAs = options[PREDECESSOR_VERSION];
      if (readAs !== undefined) encoder.warnOfOlderSuccessor(name, message, encoded, readAs);
      return encoded;
    },
    warn: (text, frames) => transport.logger.warn(text, logFields(message), frames),
  };
}
