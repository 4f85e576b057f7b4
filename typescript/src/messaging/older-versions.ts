// Finds the newest older version of a schema that data fits, so that a refusal can name it.

import { DanubeError, Refused } from "../errors.js";
import type { Transport } from "../transport/transport.js";
import type { Body, SchemaTag } from "../transport/wire.js";
import { type Conversion, convertAll } from "./registry.js";

/** The number of versions below the latest that a search tries, with one request for each. */
const VERSIONS_MAX = 10;
/** After this many searches in a period, only the version that was found last is tried. */
const SEARCHES_MAX = 4;
const PERIOD_MS = 60_000;

export class OlderVersions {
  #searches = 0;
  #periodEndsAt = 0;
  #lastFound: number | undefined;

  constructor(
    private readonly transport: Transport,
    private readonly latest: Required<SchemaTag>,
    private readonly lowest: number,
  ) {}

  /** Returns a version for each payload that fits one. A failed request only shortens the search. */
  async find(conversion: Conversion, payloads: Body[]): Promise<Map<Body, number>> {
    const found = new Map<Body, number>();
    for (const version of payloads.length ? this.#candidates() : []) {
      const rest = payloads.filter((payload) => !found.has(payload));
      if (!rest.length) break;
      try {
        const tag = { schema_id: this.latest.schema_id, schema_version: version };
        const { results } = await convertAll(this.transport, conversion, tag, rest);
        for (const payload of rest.filter((_, index) => !results[index]?.error)) {
          found.set(payload, version);
          this.#lastFound = version;
        }
      } catch (error) {
        if (!(error instanceof DanubeError)) throw error;
        const isDeleted = error instanceof Refused && error.kind === "not_found";
        if (!isDeleted) break;
      }
    }
    return found;
  }

  #candidates(): number[] {
    if (performance.now() >= this.#periodEndsAt) {
      this.#periodEndsAt = performance.now() + PERIOD_MS;
      this.#searches = 0;
    }
    if (++this.#searches > SEARCHES_MAX) return this.#lastFound === undefined ? [] : [this.#lastFound];
    const { schema_version } = this.latest;
    const length = Math.min(VERSIONS_MAX, schema_version - this.lowest);
    return Array.from({ length }, (_, index) => schema_version - 1 - index);
  }
}
