// Makes text that may quote a task's data safe for a terminal and a log.

/** Control characters other than the tab, and those that reorder text. */
const CONTROLS = /(?!\t)[\p{Cc}\u2028-\u202e\u2066-\u2069]/gu;

/** Returns the text as one line without control characters. */
export function escapeControls(text: string): string {
  return text.replace(CONTROLS, (found) =>
    found === "\n" ? "\\n" : `\\u${found.charCodeAt(0).toString(16).padStart(4, "0")}`,
  );
}

/** Escapes text that is unreadable as one line. Each further line gets a margin, so that the text starts none. */
export function escapeLines(text: string): string {
  return text.split("\n").map(escapeControls).join("\n  | ");
}
