// Keeps the number NaN apart from the text "NaN" in an Avro union, and likewise the infinities. Both have the same
// JSON, for which the broker takes the first branch that accepts it. So such a value is read back, and if it has
// changed its type, it is encoded again in the form that names a branch.

import { groupBy } from "../transport/batch.js";
import type { Transport } from "../transport/transport.js";
import type { Body, NewMessage, SchemaTag } from "../transport/wire.js";
import { markedNumber, parseTyped, unmark } from "../values/typed-json.js";
import { convertAll, type Converted } from "./registry.js";

const AMBIGUOUS = /(NaN|Infinity|INF)"/;
/** Each round takes two requests. */
const ROUNDS_MAX = 16;

interface Encoded {
  /** Its `text` has marks. */
  readonly message: NewMessage;
  body: Body;
}

type Container = Record<string, unknown>;

/** A text that was stored as a number, or the reverse. */
interface Place {
  parent: Container;
  key: string;
  /** The keys that lead from the root to the value. */
  path: string[];
  /** The path without array indexes. Values of the same shape mostly have the same type. */
  shape: string;
  value: string | number;
  /** The branch that keeps its type, once that is found. */
  branch?: string;
}

interface Trial {
  places: Place[];
  branch: string;
}

/** Corrects the `body` of each item where a union allows it. Returns false if some needed too many rounds. */
export async function correctBranches(transport: Transport, schema: SchemaTag, all: Encoded[]): Promise<boolean> {
  const items = all.filter(({ message }) => AMBIGUOUS.test(message.text ?? ""));
  const decode = async (bodies: Converted[]) => {
    const payloads = bodies.map((body) => (body.error ? { text: "" } : body));
    return (await convertAll(transport, "decode", schema, payloads)).results;
  };
  const first = await decode(items.map(({ body }) => body));
  let searches = items.map((item, index) => new Search(item, first[index] ?? {}));
  for (let round = 0; ; round++) {
    searches = searches.filter((search) => search.advance());
    if (!searches.length || round === ROUNDS_MAX) return !searches.length;
    const trials = searches.map((search) => ({ text: search.trialText() }));
    const encoded = (await convertAll(transport, "encode", schema, trials)).results;
    const decoded = await decode(encoded);
    for (const [index, search] of searches.entries()) search.judge(encoded[index] ?? {}, decoded[index] ?? {});
  }
}

/** Tries branches for the misplaced values of one message. */
class Search {
  /** The message's value is the only item, so that it has a parent too. */
  readonly #root: unknown[];
  readonly #places: Place[] = [];
  readonly #trials: Trial[];
  #trial: Trial | undefined;

  constructor(
    private readonly item: Encoded,
    decoded: Converted,
  ) {
    this.#root = [JSON.parse(item.message.text ?? "")];
    this.#collect(this.#root, readBack(decoded), [], "");
    this.#trials = trialsFor(this.#places);
  }

  /** Moves to the next trial, and returns whether there is one. */
  advance(): boolean {
    do this.#trial = this.#trials.shift();
    while (this.#trial?.places.every(({ branch }) => branch));
    return this.#trial !== undefined;
  }

  trialText(): string {
    const tried = new Set(this.#trial?.places);
    for (const place of this.#places) {
      const branch = place.branch ?? (tried.has(place) ? this.#trial?.branch : undefined);
      place.parent[place.key] = branch ? { [branch]: String(place.value) } : String(place.value);
    }
    return unmark(JSON.stringify(this.#root[0]), "avro");
  }

  /** Keeps the trial's payload if it has the right values. A union without the branch may take its form for a map. */
  judge(encoded: Converted, decoded: Converted): void {
    if (!this.#trial || encoded.error) return;
    const { places, branch } = this.#trial;
    const stored = readBack(decoded);
    if (!places.every(({ path, value }) => Object.is(path.reduce(memberOf, stored), value))) return;
    for (const place of places) place.branch ??= branch;
    this.item.body = encoded;
  }

  #collect(given: object, stored: unknown, path: string[], outerShape: string): void {
    for (const [key, member] of Object.entries(given as Container)) {
      const found = memberOf(stored, key);
      const shape = `${outerShape}.${Array.isArray(given) ? "" : key}`;
      if (typeof member === "string") {
        const value = markedNumber(member) ?? member;
        const isMisplaced =
          typeof value === "number" ? typeof found === "string" : typeof found === "number" && !Number.isFinite(found);
        if (isMisplaced) this.#places.push({ parent: given as Container, key, path: [...path, key], shape, value });
      } else if (member && typeof member === "object") this.#collect(member, found, [...path, key], shape);
    }
  }
}

/** Returns the trials for all values of a type at once, and then those for each shape. */
function trialsFor(places: Place[]): Trial[] {
  return [...groupBy(places, ({ value }) => typeof value)].flatMap(([type, ofType]) => {
    const byShape = [...groupBy(ofType, ({ shape }) => shape).values()];
    const groups = byShape.length > 1 ? [ofType, ...byShape] : byShape;
    const branches = type === "string" ? ["string"] : ["double", "float"];
    return groups.flatMap((group) => branches.map((branch) => ({ places: group, branch })));
  });
}

function readBack({ text }: Converted): unknown {
  return text === undefined ? [] : [parseTyped(text)];
}

function memberOf(value: unknown, key: string): unknown {
  return value && typeof value === "object" ? (value as Container)[key] : undefined;
}
