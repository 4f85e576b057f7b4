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
    this.#decoded ??= { data: this.#convert(valueOf(this.#stored, this.#readInteger)) };
    return this.#decoded.data;
  }

  /**
   * The version as which the data was read, if the reader has chosen one and the message has a schema.
   * @internal
   */
  get readerVersion(): number | undefined {
    const version = this.#stored.decoded?.readerVersion;
    return version === "latest" ? undefined : version;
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

  #convert(value: unknown): T {
    const { decoded, schema_version } = this.#stored;
    if (!this.#dataType || !decoded || decoded.readerVersion !== undefined) return convert(value, this.#dataType);
    const writer = schema_version ? `version ${schema_version}` : "a version";
    return convert(value, this.#dataType, `it has ${writer} of its schema, and \`readerVersion\` reads it as another`);
  }
}

function valueOf(stored: Stored, readInteger: IntegerReader): unknown {
  const label = contentTypeOf(stored.attributes);
  const { contentType = label, json, error, readerVersion } = stored.decoded ?? {};
  if (!error) return json === undefined ? decode(stored, contentType, readInteger) : parseTyped(json);
  if (readerVersion !== undefined) throw error;
  // The upstream clients send JSON documents under Avro schemas, and JSON is readable without access to its schema.
  if (label !== JSON_TYPE && !/^\s*[{[]/.test(stored.text ?? "")) throw error;
  try {
    return decode(stored, JSON_TYPE, readInteger);
  } catch {
    throw error;
  }
}
