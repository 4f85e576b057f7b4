// Addresses a task so that its name reaches the broker unchanged. A proxy may decode and normalize a path, which turns
// the name `a//b` into `a/b`, but it leaves the query alone.

import { Refused } from "../errors.js";
import type { Limits, Transport } from "../transport/transport.js";
import { type NamedTask, namedTask, parseTask, queryOf, selectorPath, taskPath } from "../values/names.js";

/** The names that are the same in any spelling of a path. */
const PLAIN_NAME = /^[\w.-]+$/;
/** How a broker before 0.4.0 refuses a name in the query. */
const REFUSED_QUERY = /unknown query parameter|takes no query parameters/;

export interface TaskRoute {
  /** The task's id or name. */
  task: string;
  action?: string;
  query?: Record<string, string | undefined>;
}

/** Returns the path and the query of a task's route, for a broker of 0.4.0 or later. */
export function taskUrl({ task, action = "", query = {} }: TaskRoute): string {
  const name = nameForQuery(task);
  if (!name) return taskPath(task, action) + queryOf(query);
  return selectorPath(name.topic, "named", action) + queryOf({ task_name: name.text, ...query });
}

/** Calls `send` with the URL of a task's route, and again with the name in the path if the broker needs it there. */
export async function requestTask<T>(
  transport: Transport,
  route: TaskRoute,
  send: (url: string) => Promise<T>,
  limits?: Limits,
): Promise<T> {
  const { task, action = "", query = {} } = route;
  const name = nameForQuery(task);
  try {
    return await send(taskUrl(route));
  } catch (error) {
    if (!(name && error instanceof Refused && REFUSED_QUERY.test(error.message))) throw error;
    if (!(await survivesInPath(transport, name, action, limits))) {
      throw new Refused(
        `a proxy changes the task name ${JSON.stringify(name.text)} in a URL's path; upgrade the broker to 0.4.0, ` +
          "or let the proxy forward paths unchanged",
        "unsupported",
      );
    }
  }
  return send(taskPath(task, action) + queryOf(query));
}

function nameForQuery(task: string): NamedTask | undefined {
  const given = parseTask(task);
  return "text" in given && !PLAIN_NAME.test(given.text) ? given : undefined;
}

/** Finds out how a name would arrive, from the refusal of an unknown route, which quotes the decoded path. */
async function survivesInPath(
  transport: Transport,
  { topic, text }: NamedTask,
  action: string,
  limits?: Limits,
): Promise<boolean> {
  // Keep only the name's slashes and dots, because a refusal escapes or redacts some other text.
  const standIn = namedTask(topic, text.replace(/[^/\\.]+/g, "x")).id;
  const isQuoted = async (path: string): Promise<boolean> => {
    try {
      await transport.call(path, undefined, limits);
      return false;
    } catch (error) {
      if (!(error instanceof Refused && ["invalid", "not_found"].includes(error.kind))) throw error;
      return error.message.startsWith(`\`/v1/tasks${standIn}:unknown\` is not a route`);
    }
  };
  if (!(await isQuoted(taskPath(standIn, "unknown")))) return false;
  if (action || !text.includes(":")) return true;
  // Without an action, the broker takes the name's last part for one, unless the colon stays encoded.
  return !(await isQuoted(`${taskPath(standIn)}%3Aunknown`));
}
