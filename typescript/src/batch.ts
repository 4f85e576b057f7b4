// The size of the batches in which messages and settlements are sent.

export const BATCH_MAX = 1_000;
const BATCH_CHARACTERS_MAX = 1 << 20;

/** Removes and returns the first items that fit into one request, and at least one. */
export function takeBatch<T extends { json: string }>(items: T[]): T[] {
  let characters = 0;
  const end = items.findIndex(({ json }, index) => {
    characters += json.length;
    return index === BATCH_MAX || (index > 0 && characters > BATCH_CHARACTERS_MAX);
  });
  return items.splice(0, end < 0 ? items.length : end);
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
