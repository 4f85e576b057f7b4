// The size of the batches in which messages and settlements are sent.

export const BATCH_MAX = 1_000;
/** The size limit of a batch. With the rest of a request, it stays below the 1 MiB that nginx accepts by default. */
const BATCH_CHARACTERS_MAX = 1_000_000;
/** How long batches stay smaller after a proxy has refused one. The proxy may be reconfigured. */
const SHRUNK_MS = 60_000;

export class BatchSize {
  #characters = BATCH_CHARACTERS_MAX;
  #shrunkUntil = 0;

  /** Removes and returns the first items that fit into one request, and at least one. */
  take<T extends { json: string; count?: number }>(items: T[]): T[] {
    let characters = 0;
    let total = 0;
    const end = items.findIndex(({ json, count = 1 }, index) => {
      characters += json.length;
      total += count;
      return index > 0 && !this.fits(characters, total);
    });
    return items.splice(0, end < 0 ? items.length : end);
  }

  /** Returns whether one request can take `count` items of this total length. */
  fits(characters: number, count: number): boolean {
    if (count > BATCH_MAX || characters > BATCH_CHARACTERS_MAX) return false;
    return characters <= this.#characters || performance.now() >= this.#shrunkUntil;
  }

  /** Makes further batches half as large as one that a proxy has refused. */
  shrink(refused: { json: string }[]): void {
    this.#characters = refused.reduce((sum, { json }) => sum + json.length, 0) >> 1;
    this.#shrunkUntil = performance.now() + SHRUNK_MS;
  }
}

export function jsonArray(items: { json: string }[]): string {
  return `[${items.map(({ json }) => json).join()}]`;
}

export function groupBy<T>(items: T[], keyOf: (item: T) => string): Map<string, T[]> {
  const groups = new Map<string, T[]>();
  for (const item of items) {
    const group = groups.get(keyOf(item));
    if (group) group.push(item);
    else groups.set(keyOf(item), [item]);
  }
  return groups;
}
