// Reads the *starts* that a strict step records before each of its tries. It does no I/O.
//
// A start is an `again` entry, so the broker and older workers take it for a call that may have had its effect. An
// operator's retry keeps the last start of each step, without its attempt. A retry from the start keeps only a *used
// key* with its fingerprint.

import type { Failure } from "../transport/wire.js";

export const START_VALUE = { tag: "step", start: true };
export const INTERRUPTED: Failure = {
  type: "StepInterrupted",
  message: "its delivery ended while it was running, so it may have had its effect",
  traceback: "",
  permanent: false,
};

export type Start = "ofWorker" | "fromRetry";

/** Returns which kind of start an `again` entry with these fields is, if it is one. */
export function startIn(
  { start }: Record<string, unknown>,
  entry: { position?: number; attempt?: number | undefined },
): Start | undefined {
  if (start !== true) return undefined;
  // An entry that this run has written has neither a position nor an attempt yet.
  return entry.position && !entry.attempt ? "fromRetry" : "ofWorker";
}
