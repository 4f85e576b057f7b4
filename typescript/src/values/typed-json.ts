// The JSON in which values travel to and from the broker's Avro and Protobuf codecs.

import { bytesOf, toBase64 } from "./codec.js";
import { digitsOf, MARK } from "./json.js";

const MARKED = new RegExp(`"${MARK}:(\\w+):([^"]*)"`, "g");

export function isBinary(schemaType: string | undefined): boolean {
  return schemaType === "avro" || schemaType === "protobuf";
}

/** Returns a placeholder string for a value whose JSON form depends on the schema. `unmark` replaces it later. */
export function mark(value: Uint8Array | bigint | number): string {
  return `${MARK}:${typeof value === "object" ? `bytes:${toBase64(value)}` : `${typeof value}:${value}`}`;
}

/** Returns the number for which a string is the placeholder, if it is one. */
export function markedNumber(text: string): number | undefined {
  const prefix = `${MARK}:number:`;
  return text.startsWith(prefix) ? Number(text.slice(prefix.length)) : undefined;
}

/** Replaces the marks with the forms of a schema type, or of plain JSON. Throws `TypeError` if there is none. */
export function unmark(json: string, schemaType?: string): string {
  return json.replace(MARKED, (_, kind: string, text: string) => {
    if (kind === "bytes") return JSON.stringify(schemaType === "avro" ? { $bytes: atob(text) } : text);
    if (kind === "bigint" && !schemaType) return digitsOf(BigInt(text));
    if (!isBinary(schemaType)) throw new TypeError(`JSON cannot hold ${kind === "bigint" ? "a BigInt" : text}`);
    return kind === "bigint" ? text : `"${text}"`;
  });
}

/** Parses a result of `/v1/decode`. */
export function parseTyped(json: string): unknown {
  return JSON.parse(json, json.includes('"$') ? revive : undefined);
}

function revive(_: string, value: unknown): unknown {
  if (!value || typeof value !== "object" || Array.isArray(value)) return value;
  const { $bytes, $integer, $float, $timestamp } = value as Record<string, string>;
  if ($bytes !== undefined) return bytesOf({ base64: btoa($bytes) });
  if ($integer) return BigInt($integer);
  if ($float) return Number($float);
  if ($timestamp) return new Date($timestamp);
  return Object.fromEntries(Object.entries(value).map(([key, item]) => [key.replace(/^\$/, ""), item]));
}
