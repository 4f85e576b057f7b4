// Encodes values as payloads with a content type, and decodes them, by the rules of the Python package.

import { asError, InvalidPayload } from "../errors.js";
import type { Body, Content } from "../transport/wire.js";
import { type IntegerReader, markBigInt, parseJson, rounded, unmarkBigInts } from "./json.js";
import type { Attributes } from "./options.js";

export const CONTENT_TYPE = "content-type";
/** Holds the real content type if the application uses `content-type` for something else. */
export const PAYLOAD_TYPE = "x-payload-type";
export const JSON_TYPE = "application/json";
export const BINARY_TYPE = "application/octet-stream";
const CONTENT_TYPE_LEN_MAX = 256;

/** Checks and converts a decoded value, or throws. A Zod schema is one. */
export type DataType<T> = ((value: unknown) => T) | { parse(value: unknown): T };

/** The content types of received payloads, which they keep if a handler forwards or returns them. */
const received = new WeakMap<object, string>();
const encoder = new TextEncoder();
const hasBuffer = typeof Buffer === "function";

export function toBase64(bytes: Uint8Array): string {
  if (hasBuffer) return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length).toString("base64");
  return btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join(""));
}

export function bytesOf({ text, base64 = "" }: Body): Uint8Array {
  if (text !== undefined) return encoder.encode(text);
  if (hasBuffer) return new Uint8Array(Buffer.from(base64, "base64"));
  return Uint8Array.from(atob(base64), (character) => character.charCodeAt(0));
}

export function receivedBytes(body: Body, contentType: string): Uint8Array {
  const bytes = bytesOf(body);
  if (!exceeds({ text: contentType }, CONTENT_TYPE_LEN_MAX)) received.set(bytes, contentType);
  return bytes;
}

/** Returns whether a payload has more than `max` bytes, without encoding a short one. */
export function exceeds(body: Body, max: number): boolean {
  return 3 * (body.text ?? body.base64 ?? "").length > max && bytesOf(body).length > max;
}

export function byteLength(text: string): number {
  return hasBuffer ? Buffer.byteLength(text) : encoder.encode(text).length;
}

export function textOf(body: Body, charset = "utf-8"): string {
  return (
    (charset === "utf-8" ? body.text : undefined) ?? new TextDecoder(charset, { fatal: true }).decode(bytesOf(body))
  );
}

/** Cuts text, and replaces lone surrogates, which UTF-8 cannot carry. */
export function shortened(text: unknown, length: number): string {
  return String(text)
    .slice(0, length)
    .replace(/\p{Surrogate}/gu, "\ufffd");
}

function asBytes(value: unknown): Uint8Array | undefined {
  if (value instanceof ArrayBuffer) return new Uint8Array(value);
  return ArrayBuffer.isView(value) && !isNumberArray(value)
    ? new Uint8Array(value.buffer, value.byteOffset, value.byteLength)
    : undefined;
}

function isNumberArray(value: unknown): value is Iterable<number> {
  return ArrayBuffer.isView(value) && "BYTES_PER_ELEMENT" in value && value.BYTES_PER_ELEMENT !== 1;
}

/** Replaces the values that only some schemas can hold. */
type Marker = (value: Uint8Array | bigint | number) => string;

/** Converts or refuses the values whose content `JSON.stringify` would silently lose. */
function replace(holder: Record<string, unknown>, key: string, value: unknown, mark: Marker | undefined): unknown {
  if (typeof value === "number" && !Number.isFinite(value)) {
    if (mark) return mark(value);
    throw new TypeError(`JSON cannot hold ${value}`);
  }
  if (typeof value === "bigint" && mark) return mark(value);
  if (typeof value !== "object") return value;
  // Most objects need none of the checks below.
  if (value && isPlain(value) && holder[key] === value) return value;
  if (value === null && holder[key] instanceof Date) throw new TypeError("JSON cannot hold an invalid date");
  if (value instanceof Error) return { ...(value as object), name: value.name, message: value.message };
  if (value instanceof Promise) throw new TypeError("JSON cannot hold a promise; await it");
  if (value instanceof Set || isNumberArray(value)) return [...value];
  if (value instanceof Number) return replace(holder, key, value.valueOf(), mark);
  if (value instanceof RegExp) throw new TypeError("JSON cannot hold a RegExp; pass its source and flags");
  // `value` is already the result of a Buffer's `toJSON`.
  const bytes = asBytes(holder[key]) ?? (value instanceof Uint8Array ? value : undefined);
  if (bytes) return (mark ?? toBase64)(bytes);
  // Such as a Response, a Blob or an iterator.
  if (value && Symbol.toStringTag in value && !Object.keys(value).length)
    throw new TypeError(`JSON cannot hold this ${String(value[Symbol.toStringTag])}; pass its content`);
  return value;
}

function isPlain(value: object): boolean {
  const prototype: unknown = Object.getPrototypeOf(value);
  return prototype === Array.prototype || (prototype === Object.prototype && !(Symbol.toStringTag in value));
}

function objectOf(map: Map<unknown, unknown>, mergesKeys: boolean): object {
  const object = Object.create(null) as Record<string, unknown>;
  for (const [key, item] of map) {
    const name = key instanceof Date ? key.toISOString() : String(key);
    if (typeof key === "symbol" || (typeof key === "object" && name.startsWith("[object ")))
      throw new TypeError(`JSON cannot hold the key ${name} of a Map; use text or numbers`);
    if (name in object && !mergesKeys)
      throw new TypeError(`two keys of a Map would both arrive as ${JSON.stringify(name)}`);
    object[name] = item;
  }
  return object;
}

/**
 * Encodes a value as bytes or JSON. If two keys of a `Map` become the same text, it throws, or with `mergesKeys` keeps
 * the later one.
 */
export function encode(value: unknown, mark?: Marker, mergesKeys = false): Content {
  const bytes = asBytes(value);
  if (bytes) return { base64: toBase64(bytes), content_type: received.get(value as object) ?? BINARY_TYPE };
  let bigInts = 0;
  function replacer(this: Record<string, unknown>, key: string, item: unknown): unknown {
    if (typeof item === "object" && item instanceof Map) return objectOf(item, mergesKeys);
    if (typeof item !== "bigint" || mark) return replace(this, key, item, mark);
    bigInts++;
    return markBigInt(item);
  }
  let text;
  try {
    text = JSON.stringify(value ?? null, replacer) as string | undefined;
  } catch (error) {
    // `JSON.stringify` does not notice a cycle through a `Map`, a `Set` or an `Error`, and overflows the stack.
    if (!(error instanceof RangeError)) throw error;
    throw new TypeError(`JSON cannot hold this value, which may contain itself: ${error.message}`, { cause: error });
  }
  if (text === undefined) throw new TypeError(`JSON cannot hold a ${typeof value}`);
  return { text: bigInts ? unmarkBigInts(text) : text, content_type: JSON_TYPE };
}

/** Returns a payload, and records its content type in `attributes`. The application may label bytes itself. */
export function encodeLabelled(value: unknown, attributes: Attributes, mark?: Marker): Body {
  const { content_type: type, ...body } = encode(value, mark);
  if (type && (attributes[CONTENT_TYPE] ??= type) !== type && type === JSON_TYPE) attributes[PAYLOAD_TYPE] = type;
  return body;
}

/**
 * Removes the content type from `attributes` if the handler has copied it from its own task (`own`) and the bytes in
 * `value` do not decode as that type.
 */
export function dropStaleLabel(value: unknown, attributes: Attributes, own: Attributes): void {
  const type = contentTypeOf(own);
  if (!type || type !== contentTypeOf(attributes) || !asBytes(value)) return;
  try {
    decode(encode(value), type, Number);
  } catch {
    Reflect.deleteProperty(attributes, PAYLOAD_TYPE in attributes ? PAYLOAD_TYPE : CONTENT_TYPE);
  }
}

export function contentTypeOf(attributes: Attributes): string {
  return attributes[PAYLOAD_TYPE] ?? attributes[CONTENT_TYPE] ?? "";
}

/** Returns a payload's value. Throws `InvalidPayload`. */
export function decode(body: Body, contentType: string, readInteger: IntegerReader): unknown {
  if (!contentType) return decodeUnlabelled(body, readInteger);
  try {
    if (/^\s*(application\/|[^;]*\+)json\s*(;|$)/i.test(contentType))
      return parseJson(textOf(body).replace(/^\ufeff/, ""), readInteger);
    if (/^\s*text\//i.test(contentType)) return textOf(body, /;\s*charset="?([\w-]+)/i.exec(contentType)?.[1]);
  } catch (error) {
    throw new InvalidPayload(`the payload is not valid ${contentType}: ${asError(error).message}`);
  }
  return bytesOf(body);
}

/** Returns the value of an entry of a step log, which is `null` if it has none. */
export function decodeEntry(value: Content | undefined, readInteger: IntegerReader): unknown {
  return value && (value.content_type || value.text || value.base64)
    ? decode(value, value.content_type, readInteger)
    : null;
}

/** Returns JSON if it is valid, else text, else bytes. */
function decodeUnlabelled(body: Body, readInteger: IntegerReader): unknown {
  let text: string | undefined;
  try {
    text = textOf(body);
    return parseJson(text, readInteger);
  } catch {
    return text ?? bytesOf(body);
  }
}

/** Converts a received value. A type that refuses a `bigint` gets the nearest `number`. An error includes the `hint`. */
export function convert<T>(value: unknown, type: DataType<T> | undefined, hint?: string): T {
  try {
    return convertExactly(value, type, hint);
  } catch (error) {
    const nearest = rounded(value);
    if (nearest === undefined) throw error;
    return convertExactly(nearest, type, hint);
  }
}

export function convertExactly<T>(value: unknown, type: DataType<T> | undefined, hint?: string): T {
  if (!type) return value as T;
  try {
    return "parse" in type ? type.parse(value) : type(value);
  } catch (error) {
    // The hint comes first, because a validator's message can be so long that logs cut it.
    const problem = `the data does not have the requested type${hint ? ` (${hint})` : ""}`;
    throw new InvalidPayload(`${problem}: ${asError(error).message}`, { cause: error });
  }
}

/** Throws for a bad `dataType`, which would otherwise fail every task permanently. */
export function checkDataType(type: unknown): void {
  if (type && typeof type !== "function" && typeof (type as { parse?: unknown }).parse !== "function") {
    throw new TypeError("`dataType` is a function, or an object with a `parse` method");
  }
}
