// The broker's size limits for task results, step values and signals.

import { Refused } from "../errors.js";
import type { Content } from "../transport/wire.js";
import { encode, exceeds } from "./codec.js";
import { type Attributes, PREFIX } from "./options.js";

const VALUE_LEN_MAX = 1 << 20;
/** The size of the largest message. */
export const LARGE_VALUE_LEN_MAX = (4 << 20) - (64 << 10);
/** The broker sets this attribute on the children of workflows. */
export const ALLOW_LARGE_RESULT = `${PREFIX}allow-large-result`;

export function valueLenMax(allowLarge: boolean): number {
  return allowLarge ? LARGE_VALUE_LEN_MAX : VALUE_LEN_MAX;
}

export function resultLenMax(attributes: Attributes, isWorkflow = false): number {
  return valueLenMax(isWorkflow || attributes[ALLOW_LARGE_RESULT] === "true");
}

/** Adds `allow_large` to a value that exceeds the broker's default limit. */
export function markIfLarge(content: Content): Content {
  return exceeds(content, VALUE_LEN_MAX) ? { ...content, allow_large: true } : content;
}

export function encodeSignal(value: unknown, allowLarge = false): Content {
  const content = encode(value);
  const lenMax = valueLenMax(allowLarge);
  if (!exceeds(content, lenMax)) return markIfLarge(content);
  const advice = exceeds(content, LARGE_VALUE_LEN_MAX) ? "send a reference" : "pass `allowLarge: true`";
  throw new Refused(`the signal has more than ${lenMax} bytes; ${advice}`);
}
