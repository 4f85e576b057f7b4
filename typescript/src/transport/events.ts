// Follows a topic as server-sent events, and resumes after an outage without a gap or a repeat.

import { Unavailable } from "../errors.js";
import { StoredMessage } from "../message.js";
import { Decoder } from "../messaging/decoder.js";
import { checkDataType, type DataType } from "../values/codec.js";
import { topicPath } from "../values/names.js";
import { checkNames, type Optional } from "../values/options.js";
import type { ReaderVersion } from "../values/schema-options.js";
import { after, backoffMs, onAbort, sleep } from "./async.js";
import { errorOf, type EventStream, type Transport } from "./transport.js";
import type { Fault, Stored } from "./wire.js";

/** A connection without even a keep-alive comment for this long counts as broken. */
const SILENCE_MS = 45_000;

export type EventsOptions<T = unknown> = Optional<{
  /** The first offset, which a partitioned topic does not take. The default is "latest". */
  from: "earliest" | "latest" | number;
  dataType: DataType<T>;
  /** The version of their schema as which messages are read. The default is the one that wrote each. */
  readerVersion: ReaderVersion;
  /** Ends the iteration. */
  signal: AbortSignal;
}>;

export async function* events<T>(
  transport: Transport,
  topic: string,
  options: EventsOptions<T>,
): AsyncGenerator<StoredMessage<T>, void> {
  checkNames(options, ["from", "dataType", "readerVersion", "signal"]);
  checkDataType(options.dataType);
  const { signal, dataType } = options;
  const decoder = new Decoder(transport, options.readerVersion);
  const hasEnded = () => transport.closed.aborted || signal?.aborted;
  let from = options.from ?? "latest";
  const headers: Record<string, string> = {};
  for (let failures = 0; !hasEnded();) {
    try {
      const path = `${topicPath(topic, "events")}?from=${encodeURIComponent(from)}`;
      const stream = await transport.openStream(path, signal, headers);
      for await (const { id, event, data } of fieldsOf(transport, stream, signal)) {
        if (hasEnded()) return;
        if (!data) continue;
        if (event === "error") {
          const { error } = JSON.parse(data) as { error: Fault };
          // The token has expired. The next request has a renewed one, or is refused.
          if (error.kind === "unauthenticated") break;
          throw errorOf(error);
        }
        failures = 0;
        // The id of a partitioned topic's event is no offset, and `from` cannot express it.
        if (id?.startsWith("p")) headers["last-event-id"] = id;
        else if (id) from = Number(id) + 1;
        if (event) continue;
        const stored = JSON.parse(data) as Stored;
        await decoder.decode([stored], signal);
        if (hasEnded()) return;
        yield new StoredMessage(stored, transport.readInteger, dataType);
      }
    } catch (error) {
      if (hasEnded()) return;
      if (!(error instanceof Unavailable)) throw error;
      if (failures === 1) transport.logger.warn(`cannot follow ${topic}, retrying: ${error.message}`);
    }
    await sleep(backoffMs(failures++), signal);
  }
}

/** Yields the fields of each complete event, until the connection ends for any reason. */
export async function* fieldsOf(
  transport: Transport,
  stream: EventStream,
  signal: AbortSignal | undefined,
): AsyncGenerator<Record<string, string>> {
  const { response } = stream;
  if (!response.body) return;
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  const cancel = () => void reader.cancel().catch(() => undefined);
  const cleanups = [
    cancel,
    onAbort(signal, cancel),
    onAbort(transport.closed, cancel),
    transport.watchStream(stream, cancel),
  ];
  try {
    for (let rest = ""; ;) {
      const chunk = await reader
        .read()
        .catch(() => undefined)
        .finally(after(SILENCE_MS, cancel));
      if (!chunk || chunk.done) return;
      const blocks = (rest + chunk.value).split("\n\n");
      rest = blocks.pop() ?? "";
      for (const block of blocks) {
        const fields = [...block.matchAll(/(?:^|\n)(id|event|data): ?([^\n]*)/g)];
        yield Object.fromEntries(fields.map(([, name = "", value = ""]) => [name, value]));
      }
    }
  } finally {
    for (const cleanup of cleanups) cleanup();
  }
}
