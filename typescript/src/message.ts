// A received message, whose payload is decoded on first use.

import type { Stored } from "./transport/wire.js";
import { contentTypeOf, convert, type DataType, decode, JSON_TYPE, receivedBytes } from "./values/codec.js";
import type { IntegerReader } from "./values/json.js";
import { parseTaskId } from "./values/names.js";
import type { Attributes } from "./values/options.js";
import { parseTyped } from "./values/typed-json.js";

export class StoredMessage<T = unknown> {
  /** For example `/default/jobs@17`. */
  readonly id: string;
  /** The routing key. */
  readonly key: string | undefined;
  readonly attributes: Readonly<Attributes>;
  readonly #stored: Stored;
  readonly #readInteger: IntegerReader;
  #dataType: DataType<T> | undefined;
  #decoded: { data: T } | undefined;
  #payload: Uint8Array | undefined;

  constructor(stored: Stored, readInteger: IntegerReader, dataType?: DataType<T>) {
    this.id = stored.id;
    this.key = stored.key;
    this.attributes = stored.attributes;
    this.#stored = stored;
    this.#readInteger = readInteger;
    this.#dataType = dataType;
  }

  /** The topic, or its partition. */
  get topic(): string {
    return parseTaskId(this.id).partition;
  }

  get offset(): number {
    return parseTaskId(this.id).offset;
  }

  get publishTime(): Date {
    return new Date(this.#stored.publish_time);
  }

  get producerName(): string | undefined {
    return this.#stored.producer_name;
  }

  /** The version of the schema that the producer has named. */
  get schemaVersion(): number | undefined {
    return this.#stored.schema_version;
  }

  get payload(): Uint8Array {
    const contentType = contentTypeOf(this.attributes) || (this.#stored.decoded?.contentType ?? "");
    return (this.#payload ??= receivedBytes(this.#stored, contentType));
  }

  /** The payload, decoded by its schema or content type. Throws `InvalidPayload`. */
  get data(): T {
    this.#decoded ??= { data: convert(valueOf(this.#stored, this.#readInteger), this.#dataType) };
    return this.#decoded.data;
  }

  /** @internal */
  get dataType(): DataType<T> | undefined {
    return this.#dataType;
  }

  /** @internal */
  decodeAs(dataType: DataType<T>): T {
    this.#dataType = dataType;
    this.#decoded = undefined;
    return this.data;
  }
}

function valueOf(stored: Stored, readInteger: IntegerReader): unknown {
  const label = contentTypeOf(stored.attributes);
  const { contentType = label, json, error } = stored.decoded ?? {};
  if (!error) return json === undefined ? decode(stored, contentType, readInteger) : parseTyped(json);
  // The upstream clients send JSON documents under Avro schemas, and JSON is readable without access to its schema.
  if (label !== JSON_TYPE && !/^\s*[{[]/.test(stored.text ?? "")) throw error;
  try {
    return decode(stored, JSON_TYPE, readInteger);
  } catch {
    throw error;
  }
}
