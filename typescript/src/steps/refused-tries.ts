// Describes a try whose function has thrown `StepRefused`, under `onError: "hold"`. It does no I/O.
//
// A recorded failure would outlast the deploy that fixes the step, and with no record each recheck would repeat the
// function's effects. The refusal is therefore a `try` entry, which a replay throws again while the step has the same
// fingerprint.

import { StepRefused } from "../errors.js";
import type { LogEntry, NewStep } from "../transport/wire.js";
import { encode } from "../values/codec.js";
import { failureOf } from "../workers/outcome.js";
import { fieldsOf } from "./replay.js";

export function refusedTry(number: number, error: StepRefused): Omit<NewStep, "name"> {
  const { type, message, traceback } = failureOf(error);
  const prefix = new StepRefused(error.step, error.type, "").message;
  const refusal = { step: error.step, type: error.type, message: error.message.slice(prefix.length) };
  return { tag: "try", value: encode({ type, message, traceback, try: number, ms: 0, refusal }) };
}

/** Returns the error to throw in place of the next try of a step, which now has this fingerprint. */
export function refusalIn(
  lastTry: Pick<LogEntry, "value" | "fingerprint">,
  fingerprint: string,
): StepRefused | undefined {
  const { refusal } = fieldsOf(lastTry);
  // An entry that this run has written has no fingerprint yet.
  if (!refusal || (lastTry.fingerprint ?? fingerprint) !== fingerprint) return undefined;
  const { step, type, message } = refusal as Record<string, unknown>;
  return new StepRefused(String(step), String(type), String(message));
}
