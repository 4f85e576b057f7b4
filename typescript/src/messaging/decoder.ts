// Has the broker decode the messages of one reader, such as a subscription or a worker, by their schemas.

import { DanubeError, InvalidPayload, Refused, Unavailable } from "../errors.js";
import { backoffMs, sleep } from "../transport/async.js";
import { groupBy } from "../transport/batch.js";
import type { Transport } from "../transport/transport.js";
import type { Stored } from "../transport/wire.js";
import { checkReaderVersion, type ReaderVersion } from "../values/schema-options.js";
import { isBinary } from "../values/typed-json.js";
import {
  contentTypeFor,
  convertAll,
  type Converted,
  type Conversions,
  decodeAllowingJson,
  isCheckable,
  remember,
} from "./registry.js";

/** The shortest interval between two log entries about a missing reader version. */
const MISSING_VERSION_LOG_MS = 60_000;

/** The version that a worker's `readerVersion` names does not exist, or not yet. */
export class MissingReaderVersion extends Unavailable {}

export class Decoder {
  readonly #wanted: ReaderVersion | undefined;
  /** What "latest" means for each schema id. The first conversion settles it, until that version is deleted. */
  readonly #versions = new Map<number, number>();
  /** The types of the writers' versions, by schema id and version. */
  readonly #types = new Map<string, string>();
  #quietUntil = 0;

  constructor(
    private readonly transport: Transport,
    readerVersion: ReaderVersion | null | undefined,
    private readonly options: { isWorker?: boolean } = {},
  ) {
    checkReaderVersion(readerVersion);
    this.#wanted = readerVersion ?? undefined;
  }

  /**
   * Fills `decoded` of the messages that name a schema. It waits out outages. It also waits for a worker's missing
   * version, unless the caller `canRelease` the messages; only then does it throw, and only `MissingReaderVersion`.
   */
  async decode(messages: Stored[], signal: AbortSignal | undefined, { canRelease = false } = {}): Promise<void> {
    const tagged = messages.filter(({ schema_id }) => schema_id !== undefined);
    for (const group of groupBy(tagged, (each) => [each.schema_id, each.schema_version].join()).values()) {
      for (let failures = 0; ; failures++) {
        try {
          await this.#decodeGroup(group, signal);
        } catch (cause) {
          if (canRelease && cause instanceof MissingReaderVersion) throw cause;
          if (cause instanceof Unavailable) {
            await sleep(backoffMs(failures), signal);
            continue;
          }
          const error = this.#fetchError(group[0]?.schema_id, cause);
          for (const message of group) message.decoded = { error, readerVersion: this.#wanted };
        }
        break;
      }
    }
  }

  /** A missing permission or version is not the fault of the payload, so the task may be retried. */
  #fetchError(id: number | undefined, cause: unknown): DanubeError {
    const reason = cause instanceof Refused ? cause.message : "the request was aborted";
    const option = this.#wanted === undefined ? "" : ` for \`readerVersion\` ${this.#wanted}`;
    return new DanubeError(`cannot fetch schema ${String(id)}${option}: ${reason}`, { cause });
  }

  async #decodeGroup(group: Stored[], signal: AbortSignal | undefined): Promise<void> {
    const { type, results, reader_version } = await (this.#wanted === undefined
      ? this.#asWritten(group, signal)
      : this.#asWantedOnceRegistered(group, signal));
    const isChecked = this.#wanted === undefined ? isBinary(type) : isCheckable(type);
    const remedy = this.#remedyFor(group[0]?.schema_version, reader_version);
    group.forEach((message, index) => {
      const { text, error }: Converted = (isChecked && results[index]) || {};
      message.decoded = {
        contentType: contentTypeFor(type),
        json: isBinary(type) ? text : undefined,
        error:
          error && (error.isFromProxy ? new DanubeError(error.message) : new InvalidPayload(error.message + remedy)),
        readerVersion: reader_version,
      };
    });
  }

  /** Returns the end of the error for a message that the reader's version cannot read. */
  #remedyFor(written = 0, readAs = Infinity): string {
    if (this.#wanted !== "latest" || written <= readAs) return "";
    return `; "latest" was fixed at version ${readAs} when this reader started, and a restart takes the newer version`;
  }

  /** Only Avro and Protobuf need the broker, once the type is known. */
  async #asWritten(group: Stored[], signal: AbortSignal | undefined): Promise<Conversions> {
    const { schema_id = 0, schema_version = 0 } = group[0] ?? {};
    const key = `${schema_id} ${schema_version}`;
    const type = this.#types.get(key);
    if (type && !isBinary(type)) return { type, results: [] };
    const converted = await convertAll(this.transport, "decode", { schema_id, schema_version }, group, signal);
    remember(this.#types, key, converted.type);
    return converted;
  }

  async #asWanted(group: Stored[], signal: AbortSignal | undefined): Promise<Conversions> {
    const { schema_id = 0, schema_version = 0 } = group[0] ?? {};
    const decodeAs = (reader_version: ReaderVersion | undefined) =>
      decodeAllowingJson(this.transport, { schema_id, schema_version, reader_version }, group, signal);
    if (this.#wanted !== "latest") return decodeAs(this.#wanted);
    const settled = this.#versions.get(schema_id);
    if (settled !== undefined) {
      try {
        return await decodeAs(settled);
      } catch (error) {
        if (!isNotFound(error)) throw error;
      }
    }
    const converted = await decodeAs("latest");
    const used = converted.reader_version;
    const current = this.#versions.get(schema_id);
    // Another partition may have settled "latest" meanwhile, and on another version.
    if (current !== settled && current !== used) return this.#asWanted(group, signal);
    if (used !== undefined) remember(this.#versions, schema_id, used);
    return converted;
  }

  /** For a worker, throws `MissingReaderVersion` where that applies, so that its tasks keep their attempts. */
  async #asWantedOnceRegistered(group: Stored[], signal: AbortSignal | undefined): Promise<Conversions> {
    try {
      return await this.#asWanted(group, signal);
    } catch (error) {
      if (!this.options.isWorker || this.#wanted === "latest" || !isNotFound(error)) throw error;
      // This throws if the writer's version is missing too, which waiting cannot fix.
      const { schema_id = 0, schema_version = 0 } = group[0] ?? {};
      await convertAll(this.transport, "decode", { schema_id, schema_version }, [{ text: "" }], signal);
      if (performance.now() >= this.#quietUntil) {
        this.#quietUntil = performance.now() + MISSING_VERSION_LOG_MS;
        const problem = `a worker waits for the version of its option \`readerVersion: ${String(this.#wanted)}\``;
        this.transport.logger.error(`${problem}; register it, or change the option: ${error.message}`);
      }
      throw new MissingReaderVersion(error.message);
    }
  }
}

function isNotFound(error: unknown): error is Refused {
  return error instanceof Refused && error.kind === "not_found";
}
