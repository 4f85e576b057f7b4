// Tracks the questions in a step log, and decides what their answers mean. It does no I/O.
//
// `ctx.ask(NAME)` makes up to three calls: the step `NAME` records the question with a random signal, the step
// `NAME/notify` passes that signal on, and the wait `NAME/SIGNAL` takes the answer. The last two are the *parts* of the
// question.

import type { Content } from "../transport/wire.js";
import { type Change, changeOf } from "./acceptances.js";

export const SIGNAL_PREFIX = "x-danube-ask-";
export const SIGNAL_PATTERN = `${SIGNAL_PREFIX}[0-9a-f]{32}`;
export const NOTIFY_SUFFIX = "/notify";
/** Stands for the function in the fingerprint of a question, so that both packages record the same one. */
export const TARGET = "x-danube-ask";
export const TEXT_LEN_MAX = 64 << 10;

const SIGNAL = new RegExp(`^${SIGNAL_PATTERN}$`);
const PART = new RegExp(String.raw`^(.+)(?:${NOTIFY_SUFFIX}(?:#\d+)?|/${SIGNAL_PATTERN})$`, "s");
/** The longest entry that can be a question. JSON takes up to six bytes for one. */
const ENTRY_LEN_MAX = 7 * TEXT_LEN_MAX;
const ANSWERS = new Map([
  ["yes", true],
  ["true", true],
  ["no", false],
  ["false", false],
]);

export interface RecordedQuestion {
  /** The name of its entry, with a suffix such as `#2`. */
  step: string;
  index: number;
  signal: string;
  text: string;
}

interface Entry {
  tag?: string | undefined;
  name: string;
  index?: number | undefined;
  value?: Content | undefined;
}

export function questionIn({ tag, name, index = 0, value }: Entry): RecordedQuestion | undefined {
  const json = value?.text ?? "";
  if (tag !== "step" || json.length > ENTRY_LEN_MAX || !json.includes(SIGNAL_PREFIX)) return undefined;
  try {
    const { signal, question } = Object(JSON.parse(json)) as Record<string, unknown>;
    const isQuestion = typeof signal === "string" && SIGNAL.test(signal) && typeof question === "string";
    return isQuestion ? { step: name, index, signal, text: question } : undefined;
  } catch {
    // The step's value is not JSON.
    return undefined;
  }
}

export function isAnswer(signal: string): boolean {
  return signal.startsWith(SIGNAL_PREFIX);
}

/** Returns whether an answer approves, or undefined if it is neither yes nor no. */
export function approvalIn(answer: unknown): boolean | undefined {
  if (typeof answer === "string") return ANSWERS.get(answer.toLowerCase());
  return typeof answer === "boolean" ? answer : undefined;
}

/** The questions of one run of a handler. */
export class Questions {
  readonly bySignal = new Map<string, RecordedQuestion>();
  readonly changes: Change[] = [];
  /** The question that the handler has asked last under each name. */
  readonly #latest = new Map<string, RecordedQuestion>();
  readonly #byPart = new Map<string, RecordedQuestion>();

  add(entry: Entry): void {
    const question = questionIn(entry);
    if (question && !this.bySignal.has(question.signal)) this.bySignal.set(question.signal, question);
  }

  /**
   * Notes that the step of the question `name` has returned `value`, and returns the signal to wait for. The task is
   * held at its next new call if the step has recorded another text than `text`, or no question at all.
   */
  open(name: string, value: unknown, text: string): string {
    const question = this.bySignal.get(String((Object(value) as Record<string, unknown>).signal));
    if (!question) {
      // To go on would give the recorded step the next number, so that it would run again.
      const reason = `would ask \`${name}\`, but has recorded a step with that name (accepting has no effect)`;
      this.changes.push(changeOf(reason, Infinity));
      return SIGNAL_PREFIX + "0".repeat(32);
    }
    this.#latest.set(name, question);
    if (text !== question.text) {
      const reason = `would ask \`${name}\` with another text than it has recorded`;
      this.changes.push(changeOf(reason, question.index, question.signal, text));
    }
    return question.signal;
  }

  /** Notes a call that the handler makes. Returns its question, if it is a part of one. */
  link({ kind, name }: { kind: string; name: string }): RecordedQuestion | undefined {
    const question = this.#latest.size ? this.#latest.get(PART.exec(name)?.[1] ?? "") : undefined;
    if (question) this.#byPart.set(`${kind} ${name}`, question);
    return question;
  }

  /** Returns the question of which a call is a part, if any. */
  of({ kind, name }: { kind: string; name: string }): RecordedQuestion | undefined {
    return this.#byPart.size ? this.#byPart.get(`${kind} ${name}`) : undefined;
  }
}
