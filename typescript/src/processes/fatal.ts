// Keeps the control characters of an error that ends the process from reaching the terminal.

import { inspect } from "node:util";
import { escapeControls } from "../values/escaping.js";
import { onFatalError } from "../workers/strays.js";

/** Node.js still prints the errors that need no escapes, because it adds the line of source. */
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
    // These are the options with which Node.js prints it.
    return typeof error === "string" ? error : inspect(error, { customInspect: false, depth: 5 });
  } catch {
    // The error of a getter would hide the original one.
    return "";
  }
}
