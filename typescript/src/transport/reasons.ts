// The reason codes of errors.

import { Refused, type StepRefused } from "../errors.js";

export const CANCEL_INCOMPLETE = "cancel_incomplete";
export const MESSAGE_TOO_LARGE = "message_too_large";
export const SUBSCRIPTION_DELETED = "subscription_deleted";
export const TOO_MANY_ATTRIBUTES = "too_many_attributes";

export function hasReason(error: unknown, ...codes: string[]): boolean {
  return error instanceof Refused && codes.some((code) => code === error.reason);
}

/** Returns whether a topic has refused a message for its schema, which has no code of its own. */
export function concernsSchema(error: Refused | StepRefused): boolean {
  const isInvalid = error instanceof Refused ? error.kind === "invalid" : error.type === "Invalid";
  return isInvalid && /\bschema\b/.test(error.message);
}
