// Keeps the text of an error that ends the process from controlling the terminal, or starting a line of the log.

import { inspect } from "node:util";
import { causesOf } from "../errors.js";
import { escapeControls, escapeLines } from "../values/escaping.js";
import { onFatalError } from "../workers/strays.js";

/**
 * Prints fatal errors with their control characters escaped. An error without any, and without a line feed in a
 * message, is left to Node.js, which adds the line of source.
 */
export function escapeFatalErrors(): void {
  onFatalError((error) => {
    const text = describe(error);
    const hasControls = text.split("\n").some((line) => escapeControls(line) !== line);
    if (!hasControls && !hasLineFeed(error)) return;
    process.once("uncaughtException", () => {
      console.error(escapeLines(text));
      process.exit(1);
    });
  });
}

function hasLineFeed(error: unknown): boolean {
  try {
    const messages = causesOf(error).map((each) => (each instanceof Error ? each.name + each.message : each));
    return messages.some((message) => typeof message === "string" && message.includes("\n"));
  } catch {
    return false;
  }
}

function describe(error: unknown): string {
  try {
    // Use the options with which Node.js prints an uncaught error.
    return typeof error === "string" ? error : inspect(error, { customInspect: false, depth: 5 });
  } catch {
    // A getter of the error has thrown. Ignore that, because it would hide the original error.
    return "";
  }
}
