// Hashes the arguments of a call, so that a replay can tell the uses of one name apart.

import { encode } from "../values/codec.js";

/** Returns 16 hex digits that are the same in every process, or "" if no argument can be encoded. */
export function fingerprintOf(args: readonly unknown[]): string {
  const texts = args.flatMap((argument) => {
    try {
      return typeof argument === "function" ? [] : canonical(argument);
    } catch {
      // It is a connection, a stream or the like.
      return [];
    }
  });
  return texts.length ? sha256(`[${texts.join()}]`).slice(0, 16) : "";
}

export function sha256(text: string): string {
  return process.getBuiltinModule("node:crypto").createHash("sha256").update(text).digest("hex");
}

/** Returns compact JSON in which keys and the members of sets are sorted. */
function canonical(value: unknown): string {
  if (typeof value === "string" || Number.isFinite(value)) return JSON.stringify(value);
  if (Array.isArray(value)) return `[${Array.from(value, canonical).join()}]`;
  if (value instanceof Set) return `[${Array.from(value, canonical).sort().join()}]`;
  if (value instanceof Map) return canonicalObject([...value]);
  if (isRecord(value)) return canonicalObject(Object.entries(value));
  // Within an array, bytes are encoded as text too.
  return encode([value]).text?.slice(1, -1) ?? "";
}

function canonicalObject(entries: [unknown, unknown][]): string {
  const members = entries
    .filter(([, item]) => item !== undefined)
    .map(([key, item]) => ({ key: typeof key === "string" ? key : canonical(key), text: canonical(item) }))
    .sort((a, b) => (a.key < b.key ? -1 : 1));
  return `{${members.map(({ key, text }) => `${JSON.stringify(key)}:${text}`).join()}}`;
}

function isRecord(value: unknown): value is object {
  return !!value && Object.getPrototypeOf(value) === Object.prototype && !Object.hasOwn(value, "toJSON");
}
