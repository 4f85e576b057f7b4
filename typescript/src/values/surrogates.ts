// Rejoins a surrogate pair that is split across two output chunks, because only JavaScript could read the lone halves.

const FIRST_HALF = /^[\ud800-\udbff]/;
const SECOND_HALF = /^[\udc00-\udfff]/;

/**
 * Returns whether a JSON string may end in half a surrogate pair, without parsing it. `JSON.stringify` writes a lone
 * surrogate as an escape.
 */
export function mayEndInHalf(json: string): boolean {
  return json.startsWith("\\ud", json.length - 7);
}

/**
 * Returns the strings to emit for the chunk `text`, and a trailing high surrogate to hold back. `held` is the one that
 * was held back before, or empty. If `text` does not complete it, it becomes a string of its own.
 */
export function rejoin(held: string, text: string): { texts: string[]; half: string } {
  if (!text) return { texts: [text], half: held };
  const half = FIRST_HALF.test(text.slice(-1)) ? text.slice(-1) : "";
  const rest = text.slice(0, text.length - half.length);
  return { texts: held && !SECOND_HALF.test(text) ? [held, rest] : [held + rest], half };
}
