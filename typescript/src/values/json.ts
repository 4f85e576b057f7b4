// The numbers that Python writes into JSON, and that `JSON.parse` refuses or rounds.

/** Begins the strings that stand for other values. It is random, so that no data can imitate it. */
export const MARK = crypto.getRandomValues(new Uint32Array(4)).join("-");
const MARKED_BIGINT = new RegExp(`"${MARK}:bigint:(-?\\d+)"`, "g");
/** The most digits of an integer in JSON, because Python refuses to read a longer one. */
const INTEGER_DIGITS_MAX = 4300;

const MAY_BE_ROUNDED = /(?:^|[\s:,[-])\d{16}/;
const NOT_FINITE = /NaN|Infinity/;
/**
 * Matches a JSON token. Strings are matched so that their content is skipped. An unterminated string matches too, which
 * keeps the search linear.
 */
const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"?|[-\w.+]+(?:\s*:)?/gs;

/** The text of each parsed value that has a `bigint` in it. */
const sources = new WeakMap<object, string>();

/** Formats a `bigint` for JSON. Throws `TypeError` if it would fit in a `number`, or has too many digits. */
export function digitsOf(value: bigint): string {
  if (Number.isSafeInteger(Number(value)))
    throw new TypeError(`JSON cannot hold a BigInt below 2^53, which would arrive as a number; send a number or text`);
  if (String(value < 0 ? -value : value).length > INTEGER_DIGITS_MAX)
    throw new TypeError(`JSON cannot hold a BigInt of more than ${INTEGER_DIGITS_MAX} digits`);
  return String(value);
}

/** Returns a placeholder string, because `JSON.stringify` cannot write a `bigint`. `unmarkBigInts` replaces it. */
export function markBigInt(value: bigint): string {
  return `${MARK}:bigint:${digitsOf(value)}`;
}

export function unmarkBigInts(json: string): string {
  return json.replace(MARKED_BIGINT, "$1");
}

/** Reads an integer whose digits a `number` would change. */
export type IntegerReader = (digits: string) => number | bigint;

let hasWarned = false;

/** Returns the reader for the option `bigints`. The first integer that a process rounds causes a warning. */
export function integerReader(bigints: boolean | undefined, logger: { warn(message: string): void }): IntegerReader {
  if (bigints) return BigInt;
  return (digits) => {
    if (!hasWarned) {
      hasWarned = true;
      logger.warn(
        "a received integer was rounded to the nearest number; " +
          "to get a bigint instead, use the client's option `bigints: true`, or --bigints",
      );
    }
    return Number(digits);
  };
}

/**
 * Parses JSON that may also have `NaN` and the infinities. `readInteger` reads integers that a `number` would round.
 */
export function parseJson(text: string, readInteger: IntegerReader): unknown {
  if (!MAY_BE_ROUNDED.test(text)) {
    try {
      return JSON.parse(text);
    } catch (error) {
      if (!NOT_FINITE.test(text)) throw error;
    }
  }
  return parseMarked(text, readInteger);
}

/** Returns a result of `parseJson` with numbers in place of its `bigint`s, or `undefined` if it has none. */
export function rounded(value: unknown): unknown {
  if (typeof value === "bigint") return Number(value);
  const text = sources.get(value as object);
  return text === undefined ? undefined : parseMarked(text, Number);
}

function parseMarked(text: string, readInteger: IntegerReader): unknown {
  const marked = text.replace(TOKEN, (token) => (needsMark(token) ? `"${MARK}${token}"` : token));
  if (marked.length === text.length) return JSON.parse(text);
  const integers: (number | bigint)[] = [];
  let value: unknown;
  try {
    value = JSON.parse(marked, (_, item: unknown) => {
      if (typeof item !== "string" || !item.startsWith(MARK)) return item;
      const token = item.slice(MARK.length);
      if (NOT_FINITE.test(token)) return Number(token);
      integers.push(readInteger(token));
      return integers.at(-1);
    });
  } catch (error) {
    // Replace the parser's error message, which would quote the internal placeholder strings.
    throw error instanceof SyntaxError ? new SyntaxError("the text is not JSON") : error;
  }
  if (typeof integers[0] === "bigint" && typeof value === "object" && value) sources.set(value, text);
  return value;
}

function needsMark(token: string): boolean {
  // A long integer needs no placeholder if converting it to a `number` and back gives the same digits.
  return /^(NaN|-?Infinity)$/.test(token) || (/^-?[1-9]\d{15,}$/.test(token) && String(Number(token)) !== token);
}
