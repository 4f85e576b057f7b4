// Keeps the control characters of an error that ends the process from reaching the terminal.

import { inspect } from "node:util";
import { escapeControls } from "../values/escaping.js";
import { onFatalError } from "../workers/strays.js";

/**
 * Prints fatal errors with their control characters escaped. An error without any is left to Node.js, which adds the
 * line of source.
 */
export function escapeFatalErrors(): void {
  onFatalError((error) => {
    const text = describe(error);
    const escaped = escapeControls(text);
    if (escaped === text) return;
    process.once("uncaughtException", () => {
      console.error(escaped);
      process.exit(1);
    });
  });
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
