// Summarizes the step log entries of one durable call. It does no I/O.

import { hashIn, isAlike, type Signature } from "./fingerprint.js";
import type { Start } from "./strict.js";

/** A summary of the step log entries of one durable call. */
export interface RecordedCall {
  kind: string;
  name: string;
  firstIndex: number;
  lastIndex: number;
  /** The fingerprint (the hash of the arguments) of the call's last entry that has arguments. */
  fingerprint: string;
  /**
   * Whether the step log has a placeholder (`again`) entry for the call, written while it had no result. `lastIndex`
   * then stays at the placeholder, even if a result is recorded later.
   */
  hasMarker?: boolean;
  endsWithMarker?: boolean;
  /** The fingerprints of all entries of the call. `signatures` caches their parsed form. */
  fingerprints: string[];
  signatures?: Signature[];
  /** The index of the call's last entry, even if it has a marker. */
  newestIndex: number;
  hasResult?: boolean;
  hasStart?: boolean;
  /** The fingerprint of the last start. */
  startFingerprint?: string;
  /** Whether a worker has started the step as a strict one since an operator last retried the task. */
  hasStartOfWorker?: boolean;
  /** The kind of the call's last entry, if that is a start. */
  openStart?: Start | undefined;
  /** The fingerprint with which this run has made the call. */
  calledWith?: string;
}

interface Entry {
  index: number;
  fingerprint: string;
  isMarker: boolean;
  /** Whether it has a step's value or its final failure. */
  isResult: boolean;
  start: Start | undefined;
}

export function addEntry(recorded: RecordedCall, { index, fingerprint, isMarker, isResult, start }: Entry): void {
  // A start that a retry has kept is a marker only if the retry has kept nothing else of its step.
  if (recorded.openStart === "fromRetry" && recorded.newestIndex === recorded.lastIndex && start !== "ofWorker")
    recorded.hasMarker = false;
  if (!recorded.hasMarker) recorded.lastIndex = index;
  recorded.hasMarker ||= isMarker;
  recorded.endsWithMarker = isMarker;
  recorded.newestIndex = index;
  recorded.hasResult ||= isResult;
  recorded.openStart = start;
  if (start) {
    recorded.hasStart = true;
    recorded.startFingerprint = fingerprint;
  }
  if (start === "ofWorker") recorded.hasStartOfWorker = true;
}

/** Whether each replay must reach the step. A retry lifts that for a step without a result. */
export function isStrict({ hasStart, hasStartOfWorker, hasResult }: RecordedCall): boolean {
  return !!hasStartOfWorker || (!!hasStart && !!hasResult);
}

/** Returns whether the arguments of a strict call with this fingerprint contradict the last entry. */
export function contradicts(recorded: RecordedCall, fingerprint: string): boolean {
  const old = recorded.fingerprints.at(-1) ?? "";
  if (hashIn(old) === hashIn(fingerprint)) return false;
  // A worker of 0.3.0 may have finished the step. It hashes the same arguments differently, such as the context.
  if (recorded.hasStart) return hashIn(recorded.startFingerprint ?? "") !== hashIn(fingerprint);
  // A deploy that makes a step strict may have to remove an argument, such as a timestamp.
  return !!hashIn(old) && !!hashIn(fingerprint) && !isAlike(old, fingerprint);
}
