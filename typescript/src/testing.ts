// Tools for testing handlers: a context that needs no broker, and a real broker in one call.

export { Held, Parked } from "./errors.js";
export { localBroker, LocalBroker } from "./local-broker.js";
export { type Submitted, TestContext, type TestContextOptions } from "./test-context.js";
