// Lets another thread see the process signals that a blocked event loop has not handled yet, on Linux.
//
// Node.js delivers signals only to the main event loop, and has no API for pending ones. libuv's signal handler writes
// a record to a non-blocking pipe of that loop. This module reads the records and writes them back, so the loop still
// gets them.

import { constants, readdirSync, readFileSync, readlinkSync, readSync, writeSync } from "node:fs";
import { constants as system } from "node:os";

/** A record has a pointer and the signal's number, which is its third 32-bit word on a 64-bit system. */
const RECORD_WORDS = 4;
const NUMBER_WORD = 2;
const RECORDS_MAX = 32;
const STOP_SIGNALS = [system.signals.SIGINT, system.signals.SIGTERM];

export interface SignalPipe {
  reader: number;
  writer: number;
  /** The pipe's name in /proc/self/fd, such as `pipe:[4711]`. */
  name: string;
}

/** Returns the non-blocking pipes of which this process has both ends. Call it before the application opens its own. */
export function findSignalPipes(): SignalPipe[] {
  try {
    return readdirSync("/proc/self/fd")
      .map(Number)
      .map((reader) => ({ reader, writer: reader + 1, name: nameOf(reader) }))
      .filter((pipe) => pipe.name.startsWith("pipe:") && isOpen(pipe) && isNonBlockingReader(pipe.reader));
  } catch {
    return [];
  }
}

/** Tells an event loop's pipe from one that the application has opened: libuv opens an eventfd right after it. */
export function isOfEventLoop({ writer }: SignalPipe): boolean {
  return nameOf(writer + 1) === "anon_inode:[eventfd]";
}

/** Counts the SIGINTs and SIGTERMs that no event loop has read yet. */
export function countWaitingSignals(pipes: SignalPipe[]): number {
  return pipes
    .filter(isOpen)
    .flatMap((pipe) => [...peek(pipe)])
    .filter((word, index) => index % RECORD_WORDS === NUMBER_WORD && STOP_SIGNALS.includes(word)).length;
}

function peek({ reader, writer }: SignalPipe): Int32Array {
  const words = new Int32Array(RECORDS_MAX * RECORD_WORDS);
  try {
    writeSync(writer, words, 0, readSync(reader, words));
  } catch {
    // The pipe is empty.
  }
  return words;
}

/** Returns whether both descriptors still refer to the pipe. Their numbers may have been reused for other files. */
function isOpen({ reader, writer, name }: SignalPipe): boolean {
  return nameOf(reader) === name && nameOf(writer) === name;
}

function nameOf(descriptor: number): string {
  try {
    return readlinkSync(`/proc/self/fd/${descriptor}`);
  } catch {
    return "";
  }
}

function isNonBlockingReader(descriptor: number): boolean {
  const [, octal = "0"] = /^flags:\s*(\d+)/m.exec(readFileSync(`/proc/self/fdinfo/${descriptor}`, "utf8")) ?? [];
  const { O_NONBLOCK, O_WRONLY, O_RDWR } = constants;
  return (parseInt(octal, 8) & (O_NONBLOCK | O_WRONLY | O_RDWR)) === O_NONBLOCK;
}
