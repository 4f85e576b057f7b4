// Decides whether requests may bypass `fetch`: only on Node.js, and only if the application has not customised it.

/** Where Node.js keeps the agent behind `fetch`, which `setGlobalDispatcher` and `NODE_USE_ENV_PROXY` replace. */
const DISPATCHERS = [Symbol.for("undici.globalDispatcher.1"), Symbol.for("undici.globalDispatcher.2")];

/** The diagnostics channels through which instrumentation observes or changes the requests of `fetch`. */
const CHANNELS = [
  "undici:request:create",
  "undici:request:bodyChunkSent",
  "undici:request:bodySent",
  "undici:request:headers",
  "undici:request:bodyChunkReceived",
  "undici:request:trailers",
  "undici:request:error",
  "undici:client:beforeConnect",
  "undici:client:connected",
  "undici:client:connectError",
  "undici:client:sendHeaders",
];

const verdicts = new WeakMap<object, boolean>();
let net: typeof import("node:net") | undefined;
let channels: { readonly hasSubscribers: boolean }[] | undefined;

/** Returns `node:net` if a request over it has the same effect as the global `fetch`. In doubt, it has not. */
export function netInPlaceOfFetch(): typeof import("node:net") | undefined {
  if (typeof process !== "object" || !isPlain(fetch, isBuiltIn)) return undefined;
  for (const key of DISPATCHERS) {
    const dispatcher = (globalThis as Record<symbol, object | undefined>)[key];
    if (dispatcher && !isPlain(dispatcher, isDefaultAgent)) return undefined;
  }
  if (isObserved()) return undefined;
  return (net ??= (process as Partial<NodeJS.Process>).getBuiltinModule?.("node:net"));
}

function isObserved(): boolean {
  if (!channels) {
    const diagnostics = (process as Partial<NodeJS.Process>).getBuiltinModule?.("node:diagnostics_channel");
    channels = diagnostics ? CHANNELS.map((name) => diagnostics.channel(name)) : [];
  }
  return channels.some(({ hasSubscribers }) => hasSubscribers);
}

function isPlain(value: object, check: (value: object) => boolean): boolean {
  const verdict = verdicts.get(value) ?? check(value);
  verdicts.set(value, verdict);
  return verdict;
}

function isBuiltIn(globalFetch: object): boolean {
  return /internal\/deps\/undici|lazyUndici/.test(Function.prototype.toString.call(globalFetch));
}

function isDefaultAgent(dispatcher: object): boolean {
  // The older key has an adapter for the dispatcher under the newer one, which decides.
  if (dispatcher.constructor.name === "Dispatcher1Wrapper") return true;
  const field = (name: string): unknown => {
    const key = Object.getOwnPropertySymbols(dispatcher).find(({ description }) => description === name);
    return key && (dispatcher as Record<symbol, unknown>)[key];
  };
  const options = field("options");
  const factory = field("factory");
  if (dispatcher.constructor.name !== "Agent" || typeof factory !== "function" || !options) return false;
  // `compose` returns a proxy of the agent, which differs only in this method.
  const prototype = Object.getPrototypeOf(dispatcher) as object;
  if (Reflect.get(dispatcher, "dispatch") !== Reflect.get(prototype, "dispatch")) return false;
  const isUnset = (value: unknown) => value === undefined || value === Infinity;
  return factory.name === "defaultFactory" && Object.values(options).every(isUnset);
}
