// Builds the messages of the tasks that a handler spawns, or submits with its ack.

import type { Context } from "../context.js";
import { runAsTask } from "../current.js";
import { below } from "../messaging/lineage.js";
import { REPLY_FROM } from "../messaging/requests.js";
import { type Named, nameOf, resolve, subscriptionOf } from "../queue.js";
import type { NewMessage } from "../transport/wire.js";
import { topicName } from "../values/names.js";
import type { Options } from "../values/options.js";
import type { Steps } from "./calls.js";
import type { Child } from "./children.js";
import type { Freshness } from "./store.js";

/** @internal */
export function spawnChildren(
  parent: Context,
  steps: Steps,
  name: string,
  target: Named,
  items: unknown[],
  options: Options,
): Promise<Child[]> {
  const encodeFrom = async (from: number, freshness: Freshness) => {
    const messages = await encodeChildren(parent, steps, target, items.slice(from), options, freshness);
    const subscription = subscriptionOf(target);
    if (subscription) {
      for (const message of messages) message.attributes = { ...message.attributes, [REPLY_FROM]: subscription };
    }
    return messages;
  };
  return steps.children.spawn(name, topicName(nameOf(target)), items, encodeFrom);
}

/** @internal */
export function encodeChildren(
  parent: Context,
  { run }: Steps,
  target: Named,
  items: unknown[],
  options: Options,
  freshness: Freshness,
): Promise<NewMessage[]> {
  const encodeChild = async (data: unknown) =>
    run.host.encodeChild(
      { topic: resolve(target, data, options), data, options },
      below(parent, data, options),
      freshness,
    );
  return runAsTask(parent, () => Promise.all(items.map(encodeChild)));
}
