// Tracks the recorded answers of `ctx.patched` that the running code has not asked for. It does no I/O.
//
// A rollback and a correct clean-up both leave such an answer, so it is only evidence together with a step that has
// changed. The first step after the answer is the strongest. A false answer is recorded at the end of the log, behind
// the calls that the task had passed, so its entry names that step in its fingerprint.

import { sha256 } from "./fingerprint.js";

const PLACE_PREFIX = "before:";
const PLACE_DIGITS = 16;

interface Answer {
  index: number;
  isTrue: boolean;
  place: string;
  /** The first step that begins after the answer's entry. */
  nextStep?: string;
}

export interface Unasked {
  patch: string;
  /** Whether no other step lies between the patch and the step in question. */
  isDirect: boolean;
  /** Whether the log shows where the patch was. If not, `isDirect` is a guess. */
  isPlaced: boolean;
}

/** Returns the fingerprint of a false answer. `step` is the first step that the task has recorded beyond it, if any. */
export function placeBefore(step: string | undefined): string {
  return PLACE_PREFIX + (step ? sha256(step).slice(0, PLACE_DIGITS) : "");
}

export class Patches {
  readonly #asked = new Set<string>();
  readonly #unasked = new Map<string, Answer>();
  readonly #withoutNextStep: Answer[] = [];

  get hasUnaskedFalse(): boolean {
    return [...this.#unasked.values()].some((answer) => isPlaced(answer) && !answer.isTrue);
  }

  add(name: string, answer: Answer): void {
    if (this.#asked.has(name)) return;
    this.#unasked.set(name, answer);
    this.#withoutNextStep.push(answer);
  }

  /** Notes the first log entry of a step. */
  addStep(name: string): void {
    for (let answer; (answer = this.#withoutNextStep.pop());) answer.nextStep = name;
  }

  ask(name: string): void {
    this.#asked.add(name);
    this.#unasked.delete(name);
  }

  isUnasked(name: string): boolean {
    return this.#unasked.has(name);
  }

  /** Returns the unasked patches that may have guarded `step`, which begins at the log index `firstIndex`. */
  unaskedBefore(step: string, firstIndex: number): Unasked[] {
    return [...this.#unasked]
      .filter(([, { index, isTrue }]) => index < firstIndex || !isTrue)
      .map(([patch, answer]) => ({
        patch,
        isDirect: directlyPrecedes(answer, step, firstIndex),
        isPlaced: isPlaced(answer),
      }));
  }
}

/** Returns whether the log shows where the patch was. A false answer of release 0.3.0 does not. */
function isPlaced({ isTrue, place }: Answer): boolean {
  return isTrue || !!place;
}

function directlyPrecedes(answer: Answer, step: string, firstIndex: number): boolean {
  const { index, place, nextStep } = answer;
  if (place && place !== PLACE_PREFIX) return place === placeBefore(step);
  // An answer without a place may belong before any earlier step.
  return step === nextStep || (!isPlaced(answer) && firstIndex < index);
}
