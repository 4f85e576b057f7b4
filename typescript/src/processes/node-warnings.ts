// Keeps the text of a process warning from controlling the terminal, or starting a line of the log.

import { escapeControls, escapeLines } from "../values/escaping.js";

type Warning = Error & { code?: unknown; detail?: unknown };

/**
 * Gives the printer of Node.js an escaped copy of each warning, so that its flags still apply. With `--no-warnings`,
 * there is no printer. The application's listeners get the original.
 */
export function escapeWarnings(): void {
  // Node.js does not export its listener, and a preloaded module may have added one with the same name.
  const print = process
    .listeners("warning")
    .find((listener) => listener.name === "onWarning" && String(listener).includes("--trace-warnings"));
  if (!print) return;
  process.off("warning", print);
  process.prependListener("warning", function onWarning(warning: unknown) {
    // `process.emit` can pass any value.
    print(warning instanceof Error ? escaped(warning) : (warning as Error));
  });
}

function escaped(warning: Warning): Warning {
  const { name, message, code, detail, stack } = warning;
  const isPlain = [name, message, code].every((text) => typeof text !== "string" || escapeControls(text) === text);
  if (isPlain && typeof detail !== "string") return warning;
  return Object.assign(new Error(), {
    name: escapeIfText(name),
    message: escapeIfText(message),
    code: escapeIfText(code),
    stack: isPlain ? (stack ?? "") : escapeLines(stack ?? ""),
    // The detail is printed on a line of its own, so its first line needs the margin too.
    detail: typeof detail === "string" ? escapeLines(`\n${detail}`).slice(1) : undefined,
  });
}

function escapeIfText(value: unknown): unknown {
  return typeof value === "string" ? escapeLines(value) : value;
}
