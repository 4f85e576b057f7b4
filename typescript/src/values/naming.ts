// Checks the options that give a task its name, and separates them from those that become attributes.

import { Refused } from "../errors.js";
import { checkTaskName } from "./names.js";
import { checkNames, OPTION_NAMES, type Options, PREFIX, type SubmitOptions } from "./options.js";

/** The broker sets this attribute on a named task. */
export const TASK_NAME = "x-original-task-name";
/** The broker sets this attribute on a task started by `continueWith`, to identify the first task of its chain. */
export const FIRST_TASK = "x-original-first-task";
export const SUBMIT_OPTION_NAMES = [...OPTION_NAMES, "taskName", "restart"];

export interface Naming {
  taskName: string | undefined;
  restart: boolean;
  options: Options;
}

export function namingOf(given: SubmitOptions): Naming {
  checkNames(given, SUBMIT_OPTION_NAMES);
  const { taskName, restart = false, ...options } = given;
  if (typeof restart !== "boolean") throw new TypeError("`restart` is true or false");
  if (taskName === undefined) {
    if (restart) throw new TypeError("`restart` needs a `taskName`");
  } else {
    checkTaskName(taskName);
    if (options.dedup != null || options.attributes?.[`${PREFIX}dedup-key`] !== undefined)
      throw new Refused("a task has a name or a `dedup` key, not both");
  }
  return { taskName, restart, options };
}
