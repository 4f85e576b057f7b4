// Has the broker convert payloads with a registered schema.

import { DanubeError, InvalidPayload, Refused, Unavailable } from "../errors.js";
import { TooLarge } from "../transport/answers.js";
import { backoffMs, sleep } from "../transport/async.js";
import { groupBy, jsonArray } from "../transport/batch.js";
import type { Transport } from "../transport/transport.js";
import type { Body, Fault, SchemaTag, Stored } from "../transport/wire.js";
import { BINARY_TYPE, JSON_TYPE } from "../values/codec.js";
import { isBinary } from "../values/typed-json.js";

export const CACHED_MAX = 1_024;

export type Converted = Body & { error?: Fault & { isFromProxy?: boolean } };

/** The type of each schema id that a client has received. It cannot change. */
const types = new WeakMap<Transport, Map<number | undefined, string>>();

export function contentTypeFor(schemaType: string): string {
  return { json_schema: JSON_TYPE, string: "text/plain; charset=utf-8" }[schemaType] ?? BINARY_TYPE;
}

/** Returns the schema's type, and a result for each payload. Throws `Unavailable` if it may be retried. */
export async function convertAll(
  transport: Transport,
  action: "encode" | "decode",
  tag: SchemaTag,
  payloads: Body[],
  signal?: AbortSignal,
): Promise<{ type: string; results: Converted[] }> {
  const { schema_id, schema_version } = tag;
  const head = JSON.stringify({ schema_id, schema_version: schema_version === 0 ? null : schema_version }).slice(0, -1);
  const items = payloads.map(({ text, base64 }) => ({ json: JSON.stringify({ text, base64 }) }));
  const all = { type: "", results: [] as Converted[] };
  while (all.results.length < items.length) {
    const batch = transport.batchSize.take(items.slice(all.results.length));
    try {
      const body = `${head},"payloads":${jsonArray(batch)}}`;
      const { type, results } = await transport.once<typeof all>(`/v1/${action}`, body, { signal });
      all.type = type;
      all.results.push(...results);
    } catch (error) {
      if (!(error instanceof TooLarge)) throw error;
      if (batch.length > 1) transport.batchSize.shrink(batch);
      else all.results.push({ error: { kind: error.kind, message: error.message, isFromProxy: true } });
    }
  }
  if (all.type || !items.length) return all;
  // A proxy has refused every payload as too large, so ask for the schema's type with an empty one.
  return { ...all, type: (await convertAll(transport, action, tag, [{ text: "" }], signal)).type };
}

/** Fills `decoded` of the messages that name a schema. It waits out outages, and never throws. */
export async function decodeTagged(transport: Transport, messages: Stored[], signal?: AbortSignal): Promise<void> {
  const tagged = messages.filter(({ schema_id }) => schema_id !== undefined);
  for (const group of groupBy(tagged, (each) => [each.schema_id, each.schema_version].join()).values()) {
    for (let failures = 0; ; failures++) {
      try {
        await decodeGroup(transport, group, signal);
      } catch (cause) {
        if (cause instanceof Unavailable) {
          await sleep(backoffMs(failures), signal);
          continue;
        }
        // A missing permission is not the fault of the payload, so the task may be retried.
        const reason = cause instanceof Refused ? cause.message : "the request was aborted";
        const error = new DanubeError(`cannot fetch schema ${String(group[0]?.schema_id)}: ${reason}`, { cause });
        for (const message of group) message.decoded = { error };
      }
      break;
    }
  }
}

async function decodeGroup(transport: Transport, group: Stored[], signal: AbortSignal | undefined): Promise<void> {
  const tag: SchemaTag = group[0] ?? {};
  const known = types.get(transport) ?? new Map<number | undefined, string>();
  const cached = known.get(tag.schema_id);
  const { type, results } =
    cached && !isBinary(cached)
      ? { type: cached, results: [] }
      : await convertAll(transport, "decode", tag, group, signal);
  if (known.size >= CACHED_MAX) known.clear();
  types.set(transport, known.set(tag.schema_id, type));
  group.forEach((message, index) => {
    const { text, error }: Converted = (isBinary(type) && results[index]) || {};
    message.decoded = {
      contentType: contentTypeFor(type),
      json: text,
      error: error && new (error.isFromProxy ? DanubeError : InvalidPayload)(error.message),
    };
  });
}
