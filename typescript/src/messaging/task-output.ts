// Follows a task's output as server-sent events, and makes the URL at which a browser can do that.

import { Unavailable } from "../errors.js";
import { backoffMs, sleep } from "../transport/async.js";
import { fieldsOf } from "../transport/events.js";
import { errorOf, type Transport } from "../transport/transport.js";
import type { Fault } from "../transport/wire.js";
import { type Duration, millis } from "../values/duration.js";
import { parseJson } from "../values/json.js";
import { taskPath } from "../values/names.js";
import { checkNames, type Optional } from "../values/options.js";
import { resolveTask } from "./sessions.js";

const KINDS = ["begin", "chunks", "gap", "end"] as const;

/** An event in a task's output stream. Fields that do not apply to its `kind` are empty. */
export interface OutputEvent<Chunk = unknown> {
  /** The event's id. Pass it as the option `after` to resume behind this event. */
  id: string;
  /**
   * - `begin`: discard what you have of `part`.
   * - `chunks`: `data` continues `part`.
   * - `gap`: earlier output is lost or has expired.
   * - `end`: the task is finished or blocked, as `state` says.
   */
  kind: "begin" | "chunks" | "gap" | "end";
  part: string;
  data: Chunk[];
  state: string;
  errorType: string;
}

export type OutputOptions = Optional<{
  /** The id of the last event that the reader has. */
  after: string;
  subscription: string;
  /** Begins with the task's predecessor, and goes on through the later tasks of a name. */
  includePrevious: boolean;
  /** Ends the iteration. It does not cancel the task. */
  signal: AbortSignal;
}>;

export type OutputUrlOptions = Optional<{
  /** How long the URL is valid. The default is 15 minutes, and the limit 24 hours. */
  ttl: Duration;
  /** Whether the URL's token can also cancel the task. */
  mayCancel: boolean;
  /** The broker's address as a browser reaches it. The default is the client's first one. */
  baseUrl: string;
}>;

interface EventData<Chunk> {
  part?: string;
  chunks?: Chunk[];
  state?: string;
  error_type?: string;
}

export async function* output<Chunk>(
  transport: Transport,
  task: string,
  options: OutputOptions,
): AsyncGenerator<OutputEvent<Chunk>, void> {
  checkNames(options, ["after", "subscription", "includePrevious", "signal"]);
  const { signal, subscription } = options;
  const include_previous = options.includePrevious ? "true" : undefined;
  const isStopped = () => transport.closed.aborted || signal?.aborted;
  let { after } = options;
  for (let failures = 0; !isStopped();) {
    try {
      const path = taskPath(task, "output", { after, subscription, include_previous });
      const stream = await transport.openStream(path, signal);
      if (stream.response.status === 204) return;
      for await (const { id = "", event = "chunks", data } of fieldsOf(transport, stream, signal)) {
        if (isStopped()) return;
        if (!data) continue;
        if (event === "error") {
          const { error } = JSON.parse(data) as { error: Fault };
          // The token has expired. The next request has a renewed one, or is refused.
          if (error.kind === "unauthenticated") break;
          throw errorOf(error);
        }
        failures = 0;
        after = id;
        const kind = KINDS.find((known) => known === event);
        if (!kind) continue;
        const {
          part = "",
          chunks = [],
          state = "",
          error_type = "",
        } = parseJson(data, transport.readInteger) as EventData<Chunk>;
        yield { id, kind, part, data: chunks, state, errorType: error_type };
        if (kind === "end") return;
      }
    } catch (error) {
      if (isStopped()) return;
      if (!(error instanceof Unavailable)) throw error;
      if (failures === 1) transport.logger.warn(`cannot follow the output of ${task}, retrying: ${error.message}`);
    }
    await sleep(backoffMs(failures++), signal);
  }
}

export async function outputUrl(transport: Transport, task: string, options: OutputUrlOptions): Promise<string> {
  checkNames(options, ["ttl", "mayCancel", "baseUrl"]);
  const { ttl = "15 min", mayCancel = false, baseUrl = "" } = options;
  // Send at least 1 ms, because the broker reads 0 as its default lifetime.
  const body = { ttl_ms: Math.max(1, millis(ttl)), may_cancel: mayCancel };
  // Resolve a name to an id: a token covers one task and its successors, not a later task with the same name.
  const { id } = await resolveTask(transport, task, "Produce");
  const { token } = await transport.call<{ token: string }>(taskPath(id, "token"), body);
  return baseUrl.replace(/\/$/, "") + taskPath(id, "output", { access_token: token });
}
