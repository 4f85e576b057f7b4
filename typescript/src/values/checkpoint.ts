// Encodes and decodes the checkpoints of tasks, and the answers to their parks.

import { bytesOf, decode, encode } from "./codec.js";
import type { IntegerReader } from "./json.js";

const CHECKPOINT_LEN_MAX = 64 << 10;

export function savedValue(base64: string | undefined, readInteger: IntegerReader): unknown {
  return base64 === undefined ? undefined : decode({ base64 }, "", readInteger);
}

export function savedBytes(base64: string | undefined): Uint8Array | undefined {
  return base64 === undefined ? undefined : bytesOf({ base64 });
}

/**
 * Encodes a checkpoint. Keys of a `Map` that become the same text are merged, because a handler may set the key 17 in a
 * checkpoint that it has read back with "17".
 */
export function checkpointOf(value: unknown): Uint8Array {
  return bounded(value, true);
}

/** Encodes a checkpoint or an answer. */
export function bounded(value: unknown, mergesKeys = false): Uint8Array {
  const bytes = bytesOf(encode(value, undefined, mergesKeys));
  if (bytes.length > CHECKPOINT_LEN_MAX) {
    throw new RangeError(`a checkpoint or answer has ${bytes.length} bytes; at most ${CHECKPOINT_LEN_MAX} are kept`);
  }
  return bytes;
}
