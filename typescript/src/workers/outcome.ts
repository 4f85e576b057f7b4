// Converts whatever leaves a handler to a stored result or an error, in the forms of the Python package.

import { DanubeError, isPermanent, StepFailed, stepOf, type TaskError } from "../errors.js";
import { Retry } from "../retry.js";
import type { Actions, Content, Failure } from "../transport/wire.js";
import { encode, exceeds, shortened } from "../values/codec.js";
import { markIfLarge } from "../values/sizes.js";

/** The folder of this package, as stack traces show it. In a bundle, its frames cannot be told from the application's. */
const OWN_FOLDER = /\((.+[/\\])workers[/\\]outcome\.js:/.exec(ownStack())?.[1];
const UNENCODABLE = "text/plain; charset=utf-8; error=unencodable";
const TOO_LARGE = "text/plain; charset=utf-8; error=too-large";
/** The content types of results that explain why a return value was refused, and the error that each stands for. */
export const REFUSALS = new Map([
  [UNENCODABLE, "TypeError"],
  [TOO_LARGE, "ResultTooLarge"],
]);
/** The content type of the result of a request whose handler failed. */
export const REQUEST_FAILED = "application/json; error=request-failed";

/** Encodes a return value. If that fails, the work is still done, and only a caller that wants the result gets an error. */
export function storedResult(value: unknown, lenMax: number): Content {
  try {
    const content = encode(value);
    if (!exceeds(content, lenMax)) return markIfLarge(content);
    return { text: `its result has more than ${lenMax} bytes; return a reference`, content_type: TOO_LARGE };
  } catch (error) {
    return { text: `its result cannot be encoded: ${failureOf(error).message}`, content_type: UNENCODABLE };
  }
}

/** Returns what is stored in place of a result that a proxy has refused. */
export function refusedResult({ message }: Error): Content {
  return { text: `its result cannot be stored: ${message}`, content_type: TOO_LARGE };
}

export function storedFailure({ type, message, traceback }: TaskError): Content {
  return { ...encode({ error: { type, message, traceback } }), content_type: REQUEST_FAILED };
}

export function nackOf(failure: Failure): Actions["nack"] {
  const { type, message, traceback, permanent, delayMs, step } = failure;
  const error = { type, message, traceback, permanent, ...(step && { step }) };
  return { reason: reasonOf(failure), error, ...(!!delayMs && { delay_ms: delayMs }) };
}

export function reasonOf({ type, message }: TaskError): string {
  return shortened([type, message].filter(Boolean).join(": "), 1024);
}

/** Returns the frames of a failure for a log line. They leave out its message, which may quote a task's data. */
export function framesOf({ isRetry, traceback }: Failure): string[] {
  return isRetry ? [] : traceback.split("\n").slice(1).filter(isFrame);
}

/** Describes any thrown value. An `AggregateError` is permanent if one of its errors is, and has their longest delay. */
export function failureOf(thrown: unknown): Failure {
  try {
    const error = Object(thrown) as Partial<Error>;
    const errors: unknown[] = thrown instanceof AggregateError ? thrown.errors : [thrown];
    const retries = errors.filter((each) => each instanceof Retry);
    // A subclass inherits its parent's `name` unless it sets one.
    const isUnnamed = thrown instanceof Error && ["Error", "PermanentError", "Retry"].includes(thrown.name);
    const step = stepOf(thrown);
    return {
      type: shortened((isUnnamed ? thrown.constructor.name : error.name) || "Error", 256),
      message: shortened(messageOf(thrown), 4096),
      traceback: shortened(stacksOf(error).join("\nCaused by: "), 16_384),
      permanent: isPermanent(thrown),
      ...(step && { step: shortened(step, 256) }),
      ...(retries.length > 0 && {
        delayMs: Math.max(...retries.map(({ delay }) => (delay === undefined ? 0 : Math.round(1000 * delay) || 1))),
        isRetry: retries.length === errors.length,
      }),
    };
  } catch {
    return { type: "Error", message: "the thrown value cannot be converted to text", traceback: "", permanent: false };
  }
}

function messageOf(thrown: unknown): string {
  // Node.js reports a failed connection in this way.
  if (thrown instanceof AggregateError && !thrown.message) return thrown.errors.map(messageOf).join("; ");
  const { message } = Object(thrown) as { message?: unknown };
  if (typeof message === "string") return message;
  return typeof thrown === "object" ? JSON.stringify(thrown) : shortened(thrown, Infinity);
}

function stacksOf(error: Partial<Error>, causesMax = 8): string[] {
  const stack = applicationStack(error);
  // Add the step's recorded stack trace, because a replay does not have the original error.
  if (error instanceof StepFailed && error.traceback) return [stack, error.traceback];
  return [stack, ...(error.cause instanceof Error && causesMax ? stacksOf(error.cause, causesMax - 1) : [])];
}

/** Removes the frames of this package and of Node.js, unless an unexpected error has no others. */
function applicationStack(error: Partial<Error>): string {
  const { stack } = error;
  if (typeof stack !== "string") return "";
  const isOwn = (line: string) =>
    /[( ]node:|\(<anonymous>\)$/.test(line) || (!!OWN_FOLDER && line.includes(OWN_FOLDER));
  const lines = indentQuotedFrames(stack.split("\n"), error.message);
  const kept = lines.filter((line) => !isFrame(line) || !isOwn(line));
  return (kept.some(isFrame) || error instanceof DanubeError ? kept : lines).join("\n");
}

/** Indents the lines of an error's message that look like frames, so that they are not taken for its own. */
function indentQuotedFrames(lines: string[], message: unknown): string[] {
  const quoted = typeof message === "string" ? message.split("\n").slice(1).filter(isFrame) : [];
  let next = 0;
  return lines.map((line) => {
    // The application may have added text to the message since the stack was captured.
    if (!isFrame(line) || !quoted[next]?.startsWith(line)) return line;
    next++;
    return `  ${line}`;
  });
}

function isFrame(line: string): boolean {
  return line.startsWith("    at ");
}

function ownStack(): string {
  return new Error().stack ?? "";
}
