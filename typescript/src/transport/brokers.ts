// The addresses of the brokers: those that the user gave, and those that the brokers list.

const DISCOVERED_MAX = 8;
/** How long a broker that is down is tried only after the others. A failover takes less. */
const AVOID_MS = 15_000;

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
  #listed: string[] = [];
  #discovered: string[] = [];
  readonly #downAt = new Map<string, number>();
  #list = "";
  #givenTurn = 0;
  #discoveredTurn = 0;

  constructor(private readonly given: string[]) {
    this.#current = given[0] ?? "";
  }

  get current(): string {
    return this.#current;
  }

  /** Whether a cluster has listed its brokers. */
  get isCluster(): boolean {
    return this.#listed.length > 0;
  }

  get hasAlternative(): boolean {
    return this.given.length + this.#discovered.length > 1;
  }

  /** Takes the list that the broker at `source` sent. A token never leaves TLS, or goes to an unrelated local port. */
  learn(source: string, list: string | null): void {
    if (!list || list === this.#list) return;
    this.#list = list;
    const from = new URL(source);
    this.#listed = list
      .split(",", DISCOVERED_MAX)
      .flatMap((address) => (URL.canParse(address) ? [new URL(address)] : []))
      .filter((url) => url.protocol === from.protocol && (isLocal(from) || !isLocal(url)))
      .map(({ origin }) => origin);
    this.#discovered = this.#listed.filter((origin) => !this.given.includes(origin));
    const known = this.#known();
    for (const url of this.#downAt.keys()) if (!known.includes(url)) this.#downAt.delete(url);
  }

  /**
   * Moves on from `failed`, which `isDown` if it did not respond or cannot serve. Given and discovered addresses
   * alternate, because only the given may be reachable. A broker that is down loses its turn while another is not.
   */
  leave(failed: string, isDown: boolean): void {
    const now = performance.now();
    if (isDown) this.#downAt.set(failed, now);
    if (failed !== this.#current) return;
    const next =
      (this.#discovered.length && this.given.includes(failed)
        ? this.#discovered[this.#discoveredTurn++ % this.#discovered.length]
        : this.given[++this.#givenTurn % this.given.length]) ?? failed;
    const isUp = (url: string) => now - (this.#downAt.get(url) ?? -Infinity) >= AVOID_MS;
    const mayBeOnlyRoute = isDown && !this.#listed.includes(next);
    if (isUp(next) || mayBeOnlyRoute) {
      this.#current = next;
      return;
    }
    const up = this.#known().filter(isUp);
    this.#current = up[(up.indexOf(failed) + 1) % up.length] ?? next;
  }

  #known(): string[] {
    return [...this.given, ...this.#discovered];
  }
}

function isLocal({ hostname }: URL): boolean {
  return /^(localhost|127\.[\d.]+|0\.0\.0\.0|\[::1?\])$/.test(hostname);
}
