// Matches the answers of a `TestContext` with questions, whose signals are random. It does no I/O.

import type { Content, LogEntry } from "../transport/wire.js";
import { unnumbered } from "./path.js";
import { questionIn, type RecordedQuestion } from "./questions.js";

export interface Answer {
  /** The name of the question. */
  name: string;
  value: Content;
  at: number;
}

export class Answers {
  /** The answers whose questions have not been asked yet. */
  readonly waiting: Answer[] = [];
  readonly #matched = new Set<string>();

  constructor(private readonly send: (signal: string, answer: Answer) => void) {}

  /** Sends the answer if the last question of its name is open. Otherwise keeps it for the next. */
  add(answer: Answer, entries: readonly LogEntry[]): void {
    this.waiting.push(answer);
    const last = entries.flatMap((entry) => questionIn(entry) ?? []).findLast((each) => hasName(each, answer.name));
    if (last && !entries.some((entry) => entry.name.endsWith(last.signal) && endsQuestion(entry))) this.match(last);
  }

  /** Sends the oldest waiting answer for a question, unless it has had one. */
  match(question: RecordedQuestion): void {
    const found = this.waiting.find(({ name }) => hasName(question, name));
    if (!found || this.#matched.has(question.signal)) return;
    this.#matched.add(question.signal);
    this.waiting.splice(this.waiting.indexOf(found), 1);
    this.send(question.signal, found);
  }
}

function hasName({ step }: RecordedQuestion, name: string): boolean {
  return name === step || name === unnumbered(step);
}

function endsQuestion({ kind, tag }: LogEntry): boolean {
  return kind === "signal" || tag === "wait";
}
