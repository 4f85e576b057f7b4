// The addresses of the brokers: those that the user gave, and those that the brokers list.

const DISCOVERED_MAX = 8;

/** Completes an address that has no scheme. */
export function baseUrl(address: string, isSecure: boolean): string {
  const text = address.includes("://") ? address : `${isSecure ? "https" : "http"}://${address.trim()}`;
  const url = URL.canParse(text) ? new URL(text) : undefined;
  if (!url || !/^https?:$/.test(url.protocol) || url.username || url.password || url.search) {
    throw new TypeError("the broker's address must be like http://127.0.0.1:8080, without credentials or a query");
  }
  return url.origin + url.pathname.replace(/\/$/, "");
}

export class Brokers {
  #current: string;
  #discovered: string[] = [];
  #list = "";
  #givenTurn = 0;
  #discoveredTurn = 0;

  constructor(private readonly given: string[]) {
    this.#current = given[0] ?? "";
  }

  get current(): string {
    return this.#current;
  }

  /** Takes the list that the broker at `source` sent. A token never leaves TLS, or goes to an unrelated local port. */
  learn(source: string, list: string | null): void {
    if (!list || list === this.#list) return;
    this.#list = list;
    const from = new URL(source);
    this.#discovered = list
      .split(",", DISCOVERED_MAX)
      .flatMap((address) => (URL.canParse(address) ? [new URL(address)] : []))
      .filter((url) => url.protocol === from.protocol && (isLocal(from) || !isLocal(url)))
      .map(({ origin }) => origin)
      .filter((origin) => !this.given.includes(origin));
  }

  /** Moves on from `failed`. Given and discovered addresses alternate, because only the given may be reachable. */
  leave(failed: string): void {
    if (failed !== this.#current) return;
    const next =
      this.#discovered.length && this.given.includes(failed)
        ? this.#discovered[this.#discoveredTurn++ % this.#discovered.length]
        : this.given[++this.#givenTurn % this.given.length];
    this.#current = next ?? failed;
  }
}

function isLocal({ hostname }: URL): boolean {
  return /^(localhost|127\.[\d.]+|0\.0\.0\.0|\[::1?\])$/.test(hostname);
}
