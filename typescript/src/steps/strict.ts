// Reads the *starts* that a strict step records before each of its tries. It does no I/O.
//
// A start is an `again` entry, so the broker and older workers take it for a call that may have had its effect. An
// operator's retry keeps the last start of each step, without its attempt. A retry from the start keeps only a *used
// key* with its digests.

import type { Failure } from "../transport/wire.js";

export const START_VALUE = { tag: "step", start: true };
export const INTERRUPTED: Failure = {
  type: "StepInterrupted",
  message: "its delivery ended while it was running, so it may have had its effect",
  traceback: "",
  permanent: false,
};

export type Start = "ofWorker" | "fromRetry";

/** What the log says about the first call that has used a step's key. */
export interface EarlierUse {
  index: number;
  isStrict: boolean;
  /** The digest of the code that made it. A start by the Python package has none. */
  code?: string | undefined;
  /** The digests of its hidden inputs, by name. The Python package records others. */
  captured?: Record<string, string> | undefined;
  /** The hidden inputs in which the lookalikes up to that call differed. */
  varies?: string[];
  /** The package that found the step's name in the source, if it did. */
  listedBy?: unknown;
}

/** Reads the fields of a start or a used key. */
export function useIn({ code, captured, varies, listed_by }: Record<string, unknown>, index: number): EarlierUse {
  return {
    index,
    isStrict: true,
    code: typeof code === "string" ? code : undefined,
    captured: captured && typeof captured === "object" ? (captured as Record<string, string>) : undefined,
    varies: Array.isArray(varies) ? varies.map(String) : [],
    listedBy: listed_by,
  };
}

/** Returns which kind of start an `again` entry with these fields is, if it is one. */
export function startIn(
  { start }: Record<string, unknown>,
  entry: { position?: number; attempt?: number | undefined },
): Start | undefined {
  if (start !== true) return undefined;
  // An entry that this run has written has neither a position nor an attempt yet.
  return entry.position && !entry.attempt ? "fromRetry" : "ofWorker";
}
