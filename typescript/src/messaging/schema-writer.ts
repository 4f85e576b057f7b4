// Applies one version of a schema to a topic's outgoing messages, and decides what becomes of a mismatch.

import { asError, DanubeError, Refused } from "../errors.js";
import type { Transport } from "../transport/transport.js";
import type { Body, Fault, NewMessage } from "../transport/wire.js";
import { CONTENT_TYPE, exceeds, PAYLOAD_TYPE } from "../values/codec.js";
import type { SchemaChoice } from "../values/schema-options.js";
import { isBinary, unmark } from "../values/typed-json.js";
import { OlderVersions } from "./older-versions.js";
import { MESSAGE_LEN_MAX } from "./publisher.js";
import {
  contentTypeFor,
  type Conversion,
  convertAll,
  type Converted,
  decodeAllowingJson,
  isCheckable,
} from "./registry.js";
import type { SelectedSchema } from "./schema-lookup.js";
import { correctBranches } from "./union-branches.js";

/** The shortest interval between two warnings of each kind. */
const WARNING_MS = { untagged: Infinity, bytes: 60_000, value: 60_000 };

type WarningKind = keyof typeof WARNING_MS;

interface Item {
  message: NewMessage;
  /** The payload, which is encoded once that has succeeded. */
  body: Body;
  fault?: Converted["error"];
}

export class SchemaWriter {
  readonly #older: OlderVersions | undefined;
  readonly #quietUntil = new Map<WarningKind, number>();

  constructor(
    private readonly transport: Transport,
    private readonly topic: string,
    private readonly choice: SchemaChoice,
    readonly schema: SelectedSchema,
  ) {
    this.#older = choice.pinned === undefined ? new OlderVersions(transport, schema, choice.minimum ?? 1) : undefined;
  }

  /**
   * Returns the encoded form of each message, or why it is refused. It leaves out those that are to be sent without the
   * schema. Throws `Unavailable` if it may be retried.
   */
  async write(messages: NewMessage[]): Promise<Map<NewMessage, NewMessage | Error>> {
    const { type, isRequired } = this.schema;
    const written = new Map<NewMessage, NewMessage | Error>();
    const values: Item[] = [];
    const bytes: Item[] = [];
    for (const message of messages) {
      try {
        const item = { message, body: unmarked(message, type) };
        // The publisher refuses it. JSON can be longer than its binary encoding.
        if (exceeds(item.body, (isBinary(type) ? 2 : 1) * MESSAGE_LEN_MAX)) written.set(message, this.#tagged(item));
        else (message.text === undefined ? bytes : values).push(item);
      } catch (error) {
        written.set(message, asError(error));
      }
    }
    await this.#encode(values);
    if (isRequired) {
      await this.#explain("encode", values.filter(hasFault));
      await this.#warnOfBytes(bytes);
      for (const item of bytes) written.set(item.message, this.#tagged(item));
      for (const item of values) written.set(item.message, item.fault ? this.#refusal(item.fault) : this.#tagged(item));
    } else {
      await this.#check(bytes);
      await this.#warnOfUntagged("encode", values);
      await this.#warnOfUntagged("decode", bytes);
      for (const item of [...values, ...bytes]) if (!item.fault) written.set(item.message, this.#tagged(item));
    }
    return written;
  }

  async #encode(items: Item[]): Promise<void> {
    const { results, warning } = await convertAll(this.transport, "encode", this.schema, items.map(bodyOf));
    if (warning) this.#warn("value", `${this.topic}: ${warning}`);
    for (const [index, item] of items.entries()) {
      const { error, ...body } = results[index] ?? {};
      if (error) item.fault = error;
      else item.body = body;
    }
    if (this.schema.type !== "avro") return;
    const encoded = items.filter((item) => !hasFault(item));
    if (await correctBranches(this.transport, this.schema, encoded)) return;
    const problem =
      'a message has NaN or an infinity in too many places, so a union may confuse it with the text "NaN"';
    this.#warn("value", `${this.topic}: ${problem}; name the branch, as in { string: "NaN" } or { double: NaN }`);
  }

  /** Has the broker decode bytes, which count as encoded. */
  async #check(items: Item[]): Promise<void> {
    if (!isCheckable(this.schema.type)) return;
    const payloads = items.map(bodyOf);
    // JSON under an Avro schema is readable, but is better sent without the schema where the topic allows that.
    const { results } = await (this.schema.isRequired
      ? decodeAllowingJson(this.transport, this.schema, payloads)
      : convertAll(this.transport, "decode", this.schema, payloads));
    for (const [index, item] of items.entries()) {
      const error = results[index]?.error;
      // Bytes that are too large for a proxy are refused when they are published.
      if (!error?.isFromProxy) item.fault = error;
    }
  }

  async #warnOfBytes(items: Item[]): Promise<void> {
    if (!this.#isDue("bytes")) return;
    // The check decides only on a warning, so its failure must not keep a message from being sent.
    await this.#check(items).catch((error: unknown) => {
      if (!(error instanceof DanubeError)) throw error;
    });
    const reason = await this.#firstMismatch("decode", items);
    if (reason) this.#warn("bytes", `bytes for ${this.topic} are sent unchanged, but readers may fail: ${reason}`);
  }

  async #warnOfUntagged(conversion: Conversion, items: Item[]): Promise<void> {
    if (!this.#isDue("untagged")) return;
    const reason = await this.#firstMismatch(conversion, items);
    if (reason)
      this.#warn("untagged", `${this.topic} does not enforce its schema, so a message is sent without it: ${reason}`);
  }

  async #firstMismatch(conversion: Conversion, items: Item[]): Promise<string | undefined> {
    const first = items.find(hasFault);
    if (!first) return undefined;
    await this.#explain(conversion, [first]);
    return JSON.stringify(first.fault?.message);
  }

  /** Adds to each item's fault the older version that it fits, if there is one. */
  async #explain(conversion: Conversion, items: Item[]): Promise<void> {
    const mismatches = items.filter(({ fault }) => !fault?.isFromProxy);
    const versions = await this.#older?.find(conversion, mismatches.map(bodyOf));
    const option = this.choice.isSuccessor ? "the worker's option `readerVersion" : "the option `schemaVersion";
    for (const item of items) {
      const version = versions?.get(item.body);
      if (version === undefined || !item.fault) continue;
      const remedy = `it matches version ${version}, which ${option}: ${version}\` selects`;
      item.fault = { ...item.fault, message: `${item.fault.message}; ${remedy}` };
    }
  }

  #refusal({ message, reason }: Fault): Refused {
    return new Refused(`${this.topic}: ${message}`, "invalid", reason);
  }

  #tagged({ message, body }: Item): NewMessage {
    const { schema_id, schema_version, type } = this.schema;
    const label = PAYLOAD_TYPE in message.attributes ? PAYLOAD_TYPE : CONTENT_TYPE;
    const attributes = { ...message.attributes, [label]: contentTypeFor(type) };
    const payload = body.text === undefined ? { base64: body.base64 ?? "" } : { text: body.text };
    return { ...payload, key: message.key, attributes, schema_id, schema_version };
  }

  #isDue(kind: WarningKind): boolean {
    return performance.now() >= (this.#quietUntil.get(kind) ?? 0);
  }

  #warn(kind: WarningKind, text: string): void {
    if (!this.#isDue(kind)) return;
    this.#quietUntil.set(kind, performance.now() + WARNING_MS[kind]);
    this.transport.logger.warn(text);
  }
}

/** Replaces the marks in a message's text with the forms of a schema type, or of plain JSON. */
export function unmarked(message: NewMessage, schemaType?: string): NewMessage {
  return message.text === undefined ? message : { ...message, text: unmark(message.text, schemaType) };
}

function bodyOf({ body }: Item): Body {
  return body;
}

function hasFault({ fault }: Item): boolean {
  return fault !== undefined;
}
