// Holds a workflow's task in place of the error that would end it, as `onError: "hold"` asks.
//
// A hold is recorded with a *marker*. Like any entry, that renews the task's retries, so a crash in a later delivery
// does not end the task. While the marker is the last entry, the retries count as used up for errors of the handler.

import { Held, isPermanent, StepFailed, StepRefused } from "../errors.js";
import { encode, shortened } from "../values/codec.js";
import { failureOf } from "../workers/outcome.js";
import type { StepRun } from "./branches.js";
import { ERROR_MARKER_NAME } from "./renames.js";
import type { StepLog } from "./replay.js";

/** The most characters in the reason of a hold. The broker refuses more than 1,024 bytes. */
const REASON_LEN = 250;

const misfits = new WeakSet<Error>();

/** Holds a task in place of its handler's error, which is the `cause`. */
export class HeldOnError extends Held {}

/** Marks the error for a recorded value that does not fit its type. It is permanent, but a deploy can fix it. */
export function asMisfit(error: Error): Error {
  misfits.add(error);
  return error;
}

/** Returns whether the error is a fault of the code, as opposed to a failure that is meant to end the task. */
export function canBeFixed(thrown: unknown): boolean {
  if (thrown instanceof AggregateError) return (thrown.errors as unknown[]).every(canBeFixed);
  return !isPermanent(thrown) || misfits.has(thrown as Error) || isRefusal(thrown);
}

function isRefusal(thrown: unknown): boolean {
  return thrown instanceof StepRefused || (thrown instanceof StepFailed && thrown.type === "StepRefused");
}

/**
 * Returns the hold that replaces the handler's error, "accepted" if an operator has let that error end the task, or
 * else undefined. `isFinal` says whether the error is permanent or comes from the last attempt.
 */
export function holdFor(thrown: unknown, isFinal: boolean, run: StepRun): HeldOnError | "accepted" | undefined {
  const { log, host } = run;
  const { type, message } = failureOf(thrown);
  if (!canBeFixed(thrown) || host.dryRun || (host.simulation && type === "AssertionError")) return undefined;
  const marker = lastMarker(log);
  // An operator's retry copies the marker without its attempt. It has new retries, and needs its own acceptance.
  const isCopied = !!marker && !marker.attempt;
  if (!isFinal && (!marker || isCopied)) return undefined;
  const action = `would fail with ${type}`;
  const accepted = isCopied ? [] : log.path.acceptedSince(log.nextIndex);
  // The message is not compared, because it may differ in each delivery.
  if (accepted.some((reason) => reason.startsWith(`${action}:`) || reason.startsWith(`${action},`))) return "accepted";
  const reason = `${action}: ${message || "no message"}`.replace(/\s+/g, " ").trim();
  const held = new HeldOnError(shortened(reason, REASON_LEN), 0, new Uint8Array());
  held.wait = { seen: log.seen, outcomes: 0 };
  held.cause = thrown;
  return held;
}

/** Records the marker, unless this attempt has done so before. Call it after the handler's steps have ended. */
export async function markHold({ log, owner, writer }: StepRun): Promise<void> {
  if (lastMarker(log)?.attempt === owner.attempt) return;
  try {
    await writer.record({ tag: "again", name: ERROR_MARKER_NAME, value: encode({}), is_workflow: true });
  } catch (error) {
    // A task with a full log is held too.
    if (!(error instanceof StepRefused)) throw error;
  }
}

/** Returns the marker if it is the handler's last entry. */
function lastMarker(log: StepLog) {
  const marker = log.find("again", ERROR_MARKER_NAME);
  return marker?.index === log.nextIndex - 1 ? marker : undefined;
}
