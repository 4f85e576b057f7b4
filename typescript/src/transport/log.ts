// The log of a client or a command. All its text is escaped here, so that a task's data starts no line.

import { escapeControls } from "../values/escaping.js";

/** A logger, such as `console`. A message about a task comes with `fields`. */
export type Logger = Record<
  "info" | "warn" | "error",
  (message: string, fields?: { taskId: string; taskAttempt: number }) => void
>;

type Level = keyof Logger;

/** Writes `text` as one line, and then a line for each frame of a stack trace. */
export type Log = Record<Level, (text: string, fields?: Parameters<Logger[Level]>[1], frames?: string[]) => void>;

const logs = new WeakSet<Logger>();

/**
 * Wraps a logger so that it prints messages literally. Given a second argument, `console` and pino treat the message as
 * a format string, and would garble a quoted `%d0`.
 */
export function logOf(logger: Logger): Log {
  // A second wrapper would escape the line feeds between the frames.
  if (logs.has(logger)) return logger;
  const at =
    (level: Level): Log[Level] =>
    (text, fields, frames = []) => {
      const message = [text, ...frames].map(escapeControls).join("\n");
      if (!fields || (logger[level].length < 2 && message.includes("%"))) logger[level](message);
      else logger[level](message, fields);
    };
  const log = { info: at("info"), warn: at("warn"), error: at("error") };
  logs.add(log);
  return log;
}
