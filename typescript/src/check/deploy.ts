// What a check knows of the whole deploy, beyond the worker that it replays.

export interface Deploy {
  /** The queues and patterns of all workers that are checked. */
  topics: readonly string[];
  failsOnSkipped: boolean;
}

export function serves({ topics }: Deploy, queue: string): boolean {
  return topics.some((topic) => matches(topic.split("/"), queue.split("/")));
}

function matches(pattern: string[], parts: string[]): boolean {
  if (pattern.at(-1) === "**") return matches(pattern.slice(0, -1), parts.slice(0, pattern.length - 1));
  return pattern.length === parts.length && pattern.every((expected, index) => ["*", parts[index]].includes(expected));
}
