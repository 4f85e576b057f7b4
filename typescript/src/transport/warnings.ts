// Logs each of a consumer's warnings once, although the broker repeats it with every request.

import type { Log } from "./log.js";

/** The number of warnings that are remembered. When it is reached, all are forgotten. */
const REMEMBERED_MAX = 10_000;

export class Warnings {
  readonly #logged = new Set<string>();

  constructor(private readonly logger: Log) {}

  log(text: string | undefined): void {
    if (!text || this.#logged.has(text)) return;
    if (this.#logged.size >= REMEMBERED_MAX) this.#logged.clear();
    this.#logged.add(text);
    this.logger.warn(text);
  }
}
