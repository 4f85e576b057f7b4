// Has the broker convert payloads with a registered schema.

import { TooLarge } from "../transport/answers.js";
import { jsonArray } from "../transport/batch.js";
import type { Transport } from "../transport/transport.js";
import type { Body, Fault, SchemaTag } from "../transport/wire.js";
import { BINARY_TYPE, bytesOf, JSON_TYPE } from "../values/codec.js";
import type { ReaderVersion } from "../values/schema-options.js";

export const CACHED_MAX = 1_024;

export type Conversion = "encode" | "decode";
export type Converted = Body & { error?: Fault & { isFromProxy?: boolean } };

export interface Conversions {
  type: string;
  /** The version as which the payloads were decoded, if the request has asked for one. */
  reader_version?: number | undefined;
  results: Converted[];
  /** The first encoded value that some readers cannot decode. */
  warning?: string | undefined;
}

type Versions = SchemaTag & { reader_version?: ReaderVersion | undefined };

export function contentTypeFor(schemaType: string): string {
  return { json_schema: JSON_TYPE, string: "text/plain; charset=utf-8" }[schemaType] ?? BINARY_TYPE;
}

/** Returns whether the broker's decoding of a payload says if it matches a schema of this type. */
export function isCheckable(schemaType: string): boolean {
  return schemaType !== "bytes" && schemaType !== "number";
}

/** Returns the schema's type, and a result for each payload. Throws `Unavailable` if it may be retried. */
export async function convertAll(
  transport: Transport,
  conversion: Conversion,
  versions: Versions,
  payloads: Body[],
  signal?: AbortSignal,
): Promise<Conversions> {
  const { schema_id } = versions;
  const schema_version = versions.schema_version === 0 ? null : versions.schema_version;
  const items = payloads.map(({ text, base64 }) => ({ json: JSON.stringify({ text, base64 }) }));
  const all: Conversions = { type: "", results: [] };
  while (all.results.length < items.length) {
    const batch = transport.batchSize.take(items.slice(all.results.length));
    try {
      // "latest" must mean the same version for all batches.
      const reader_version = all.reader_version ?? versions.reader_version;
      const head = JSON.stringify({ schema_id, schema_version, reader_version }).slice(0, -1);
      const body = `${head},"payloads":${jsonArray(batch)}}`;
      const converted = await transport.once<Conversions>(`/v1/${conversion}`, body, { signal });
      all.type = converted.type;
      all.reader_version = converted.reader_version;
      all.warning ??= converted.warning;
      all.results.push(...converted.results);
    } catch (error) {
      if (!(error instanceof TooLarge)) throw error;
      if (batch.length > 1) transport.batchSize.shrink(batch);
      else all.results.push({ error: { kind: error.kind, message: error.message, isFromProxy: true } });
    }
  }
  if (all.type || !items.length) return all;
  // A proxy has refused every payload as too large, so ask for the schema's type with an empty one.
  return { ...(await convertAll(transport, conversion, versions, [{ text: "" }], signal)), results: all.results };
}

/** Decodes like `convertAll`, but also takes the JSON documents that the upstream clients send under Avro schemas. */
export async function decodeAllowingJson(
  transport: Transport,
  versions: Versions,
  payloads: Body[],
  signal?: AbortSignal,
): Promise<Conversions> {
  const all = await convertAll(transport, "decode", versions, payloads, signal);
  if (all.type !== "avro") return all;
  const documents = [...payloads.entries()].filter(([index, body]) => all.results[index]?.error && mayBeJson(body));
  const writer = { ...versions, reader_version: undefined };
  const encoded = await convertAll(
    transport,
    "encode",
    writer,
    documents.map(([, body]) => body),
    signal,
  );
  const matching = documents.filter((_, position) => !encoded.results[position]?.error);
  const reader = { ...versions, reader_version: all.reader_version };
  const decoded = await convertAll(
    transport,
    "decode",
    reader,
    encoded.results.filter(({ error }) => !error),
    signal,
  );
  for (const [position, [index]] of matching.entries()) all.results[index] = decoded.results[position] ?? {};
  return all;
}

function mayBeJson(body: Body): boolean {
  return /^\s*[{[]/.test(body.text ?? new TextDecoder().decode(bytesOf(body)));
}

/** Adds an entry to a cache. Beyond `CACHED_MAX`, the oldest is forgotten. */
export function remember<Key, Value>(cache: Map<Key, Value>, key: Key, value: Value): void {
  const [oldest = key] = cache.set(key, value).keys();
  if (cache.size > CACHED_MAX) cache.delete(oldest);
}
