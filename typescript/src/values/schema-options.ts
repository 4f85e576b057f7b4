// Checks the options with which a producer or a reader chooses a version of a schema.

const VERSION_MAX = 2 ** 32 - 1;

/** A version number, or a minimum such as ">=2", which selects the latest version. */
export type SchemaVersion = number | `>=${number}`;
/**
 * A version number, or the version that is the latest when the reader decodes its first message of a subject. "latest"
 * is looked up again if that version is deleted.
 */
export type ReaderVersion = number | "latest";

/** The internal option of a successor task. It holds the version as which its predecessor was read, or else `null`. */
export const PREDECESSOR_VERSION = Symbol("the predecessor's version");

export interface SchemaOptions {
  schema?: string | undefined;
  schemaVersion?: SchemaVersion | undefined;
  [PREDECESSOR_VERSION]?: number | null;
}

/** The schema that a call asks for. The default is the latest version of the topic's subject. */
export interface SchemaChoice {
  subject?: string | undefined;
  pinned?: number | undefined;
  minimum?: number | undefined;
  /** Whether the message is a successor task, for which `pinned` holds only if its queue enforces a schema. */
  isSuccessor?: boolean;
}

export function schemaChoiceOf(options: SchemaOptions): SchemaChoice {
  const predecessor = options[PREDECESSOR_VERSION];
  const subject = options.schema;
  const given: unknown = options.schemaVersion;
  if (given == null)
    return predecessor === undefined ? { subject } : { subject, pinned: predecessor ?? undefined, isSuccessor: true };
  if (isVersion(given)) return { subject, pinned: given };
  const minimum = typeof given === "string" ? Number(/^>=(\d+)$/.exec(given)?.[1]) : undefined;
  if (isVersion(minimum)) return { subject, minimum };
  throw new RangeError('`schemaVersion` is a version number from 1, or a minimum such as ">=2"');
}

export function checkReaderVersion(given: unknown): void {
  if (given != null && given !== "latest" && !isVersion(given))
    throw new RangeError('`readerVersion` is a version number from 1, or "latest"');
}

function isVersion(value: unknown): value is number {
  return typeof value === "number" && Number.isInteger(value) && value >= 1 && value <= VERSION_MAX;
}
