// Warns of questions that differ only in their `notify`. A replay in another order would give one the answer to the
// other.

import type { StepHost } from "./store.js";
import { warnOnce } from "./warn-once.js";

export class RepeatedQuestions {
  readonly #first = new Map<string, unknown>();

  add(host: StepHost, name: string, text: string, notify: unknown): void {
    const key = JSON.stringify([name, text]);
    if (!this.#first.has(key)) this.#first.set(key, notify);
    if (this.#first.get(key) === notify) return;
    warnOnce(
      host,
      `question ${JSON.stringify(name)} is repeated with the same text but another \`notify\`, ` +
        "so a changed order goes unnoticed; put everything that is approved into the text",
    );
  }
}
