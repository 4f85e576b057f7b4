// The messages between the supervisor and a child process: lines of JSON on a socket of their own.
//
// Node's IPC channel is not used, because applications and loaders write to `process.send` wherever it exists.

import type { Duplex } from "node:stream";
import * as errors from "../errors.js";
import { MESSAGE_LEN_MAX } from "../messaging/publisher.js";
import type { Content, Leased } from "../transport/wire.js";
import { encode, exceeds, receivedBytes } from "../values/codec.js";
import type { Worker } from "../worker.js";
import type { Verdict } from "../workers/attempt.js";
import { failureOf } from "../workers/outcome.js";

/** The channel's file descriptor in the child process. Node.js closes it in the programs that a handler starts. */
export const CHANNEL_DESCRIPTOR = 3;

/** What a child's context may call on its lease, which the supervisor holds. Arguments and results are JSON. */
export type LeaseMethod = "report" | "append" | "countOwnWait" | "allowTime";

export interface SentError {
  name: string;
  message: string;
}

type SentValue = { content: Content } | { unencodable: string } | { isTooLarge: true };

/** The outcome of an attempt, with the handler's return value encoded for the channel. */
export interface SentVerdict {
  rest: Verdict;
  value?: SentValue | undefined;
}

export type ToChild =
  | { type: "run"; worker: number; message: Leased; schemaError: SentError | undefined }
  | { type: "abort"; reason: SentError }
  | { type: "return"; call: number; value?: unknown; error?: SentError }
  | { type: "shutdown" }
  | { type: "exit" };

export type FromChild =
  | { type: "ready"; workers: string; residentBytes: number }
  | { type: "taken" }
  | { type: "call"; call: number; method: LeaseMethod; args: unknown[] }
  | { type: "done"; verdict: SentVerdict | undefined; wasInterrupted: boolean; residentBytes: number };

export class Channel<Sent, Received> {
  #partial = "";

  constructor(
    private readonly socket: Duplex,
    private readonly receive: (message: Received) => void,
  ) {
    // Ignore socket errors. Each process learns of the other's death from an `exit` or `close` event.
    socket.on("error", () => undefined);
    socket.setEncoding("utf8").on("data", (text: string) => this.#read(text));
  }

  send(message: Sent): void {
    this.socket.write(`${JSON.stringify(message)}\n`);
  }

  #read(text: string): void {
    const lines = text.split("\n");
    lines[0] = this.#partial + (lines[0] ?? "");
    this.#partial = lines.pop() ?? "";
    for (const line of lines) {
      const message = this.#parse(line);
      if (message) this.receive(message);
    }
  }

  /**
   * Parses one message. Closes the channel if the line is not JSON, as when a handler has written to its descriptor.
   */
  #parse(line: string): Received | undefined {
    try {
      return JSON.parse(line) as Received;
    } catch {
      this.socket.destroy();
      return undefined;
    }
  }
}

/**
 * Lists the workers' names for comparison. Messages refer to a worker by its index, which is the same in the supervisor
 * and the child only if they have imported the same code.
 */
export function describeWorkers(workers: readonly Worker[]): string {
  return JSON.stringify(workers.map(({ name }) => name));
}

export function packError(error: Error): SentError {
  return { ...(error as object), name: error.name, message: error.message };
}

/** Restores the class and the fields of one of the package's errors. */
export function unpackError({ message, ...fields }: SentError): Error {
  const type = Object.values(errors).find(({ name }) => name === fields.name) ?? Error;
  return Object.assign(Reflect.construct(Error, [message], type) as Error, fields);
}

export function packVerdict({ value, ...rest }: Verdict, isValueUsed: boolean): SentVerdict {
  return { rest: rest as Verdict, value: value == null || !isValueUsed ? undefined : packValue(value) };
}

export function unpackVerdict({ rest, value }: SentVerdict): Verdict {
  return value ? { ...rest, failure: undefined, value: unpackValue(value) } : rest;
}

function packValue(value: unknown): SentValue {
  try {
    const content = encode(value);
    return exceeds(content, MESSAGE_LEN_MAX) ? { isTooLarge: true } : { content };
  } catch (error) {
    return { unencodable: failureOf(error).message };
  }
}

/** Returns a stand-in for the handler's return value, which encodes to the same bytes or is refused in the same way. */
function unpackValue(sent: SentValue): unknown {
  if ("content" in sent) return receivedBytes(sent.content, sent.content.content_type);
  if ("isTooLarge" in sent) return new Uint8Array(MESSAGE_LEN_MAX + 1);
  return {
    toJSON() {
      throw new TypeError(sent.unencodable);
    },
  };
}
