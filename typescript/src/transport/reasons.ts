// The reason codes of errors. Only this module interprets a broker's wording, and only if the broker has sent no code.

import { Refused, type StepRefused } from "../errors.js";

export const MESSAGE_TOO_LARGE = "message_too_large";
export const TOO_MANY_ATTRIBUTES = "too_many_attributes";

/**
 * The error texts with which an old broker refuses each feature. Every broker that sends reason codes has these
 * features.
 */
const LACKING = {
  entries: /unknown field `(record|emit)`/,
  expires: /unknown query parameter/,
  steps: /:(steps|output)` is not a task|takes GET|unknown query parameter/,
};

/** Returns the code of a broker's error, which version 0.2.0 and earlier may not have sent. */
export function reasonCode(message: string, sent: string | undefined): string | undefined {
  if (sent) return sent;
  if (message.includes("is larger than its max_message_size")) return MESSAGE_TOO_LARGE;
  return message.includes(" attributes; at most ") ? TOO_MANY_ATTRIBUTES : undefined;
}

export function hasReason(error: unknown, ...codes: string[]): boolean {
  return error instanceof Refused && codes.some((code) => code === error.reason);
}

/** Returns whether the error is that of a broker that is too old for the feature. */
export function brokerLacks(feature: keyof typeof LACKING, error: unknown): boolean {
  return error instanceof Refused && !error.reason && LACKING[feature].test(error.message);
}

/** Returns whether version 0.3.0 or earlier has refused an option of `:attach` or `:pull` that it does not know. */
export function lacksConsumerOptions(error: unknown): boolean {
  return error instanceof Refused && error.kind === "invalid" && /unknown (field `|variant `keep`)/.test(error.message);
}

export function lacksWithdrawals(error: unknown): boolean {
  return error instanceof Refused && error.message.includes("unknown field `withdraws`");
}

/** Returns whether an earlier release has refused a query parameter that it does not know. */
export function lacksQueryParameter(error: unknown): boolean {
  return error instanceof Refused && error.kind === "invalid" && error.message.includes("unknown query parameter");
}

export function lacksReaderVersion(error: unknown): boolean {
  return error instanceof Refused && error.message.includes("unknown field `reader_version`");
}

/** Returns whether a topic has refused a message for its schema, which has no code of its own. */
export function concernsSchema(error: Refused | StepRefused): boolean {
  const isInvalid = error instanceof Refused ? error.kind === "invalid" : error.type === "Invalid";
  return isInvalid && /\bschema\b/.test(error.message);
}
