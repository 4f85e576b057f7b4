// Expands the short forms of topic names and task ids, and builds their URL paths.

import { Refused } from "../errors.js";
import { byteLength } from "./codec.js";

const TASK_NAME_LEN_MAX = 256;
/** A topic has no `@`, and the text may have anything. */
const NAMED_TASK = /^([^@]+)@name:(.*)$/s;

/** Expands `jobs` to `/default/jobs`, as the command line does. */
export function topicName(topic: unknown): string {
  if (typeof topic !== "string") throw new TypeError("a topic is named by text; for a worker, pass its `topic`");
  const name = topic.startsWith("/") ? topic : topic.includes("/") ? `/${topic}` : `/default/${topic}`;
  // In a URL, `.` and `..` would select another topic or route.
  if (/\/\.{0,2}(\/|$)|\p{Surrogate}/u.test(name)) throw new Refused(`${JSON.stringify(topic)} is not a topic name`);
  return name;
}

export function randomHex(bytes: number): string {
  return Array.from(crypto.getRandomValues(new Uint8Array(bytes)), (byte) => byte.toString(16).padStart(2, "0")).join(
    "",
  );
}

/** Returns a consumer name: the host and the process id, where the runtime tells them, and a random part. */
export function uniqueName(): string {
  const runtime: Partial<NodeJS.Process> = typeof process === "object" ? process : {};
  const host = runtime.getBuiltinModule?.("node:os").hostname() ?? "js";
  return `${host.replace(/[^A-Za-z0-9-]/g, "-")}-${runtime.pid ?? 0}-${randomHex(3)}`;
}

export function baseName(partition: string): string {
  return partition.replace(/-part-\d+$/, "");
}

export interface TaskId {
  id: string;
  partition: string;
  offset: number;
}

export function parseTaskId(task: unknown): TaskId {
  const [, topic, digits] = /^(.+)@(\d{1,15})$/.exec(String(task).trim()) ?? [];
  if (!topic) throw new Refused(`"${String(task)}" is not a task id, such as jobs@17 or /default/jobs@17`);
  const partition = topicName(topic);
  const offset = Number(digits);
  return { id: `${partition}@${offset}`, partition, offset };
}

export interface NamedTask {
  /** Its spelling, such as `/default/chat@name:order-42`. */
  id: string;
  topic: string;
  text: string;
}

export function checkTaskName(text: unknown): void {
  if (typeof text !== "string") throw new TypeError("the name of a task is text");
  if (!text || byteLength(text) > TASK_NAME_LEN_MAX || /[\p{Cc}\p{Surrogate}]/u.test(text))
    throw new Refused(`the name of a task has 1 to ${TASK_NAME_LEN_MAX} bytes of text, without control characters`);
}

export function namedTask(queue: string, text: string): NamedTask {
  checkTaskName(text);
  const topic = topicName(queue);
  if (/[@*]/.test(topic)) throw new Refused(`${JSON.stringify(queue)} is not the name of one queue`);
  return { id: `${topic}@name:${text}`, topic, text };
}

export function isSpelledName(text: string): boolean {
  return NAMED_TASK.test(text);
}

/** Parses a task id, a `TaskName`, or its text form such as `jobs@name:order-42`. */
export function parseTask(task: unknown): TaskId | NamedTask {
  const [, queue, text = ""] = NAMED_TASK.exec(String(task)) ?? [];
  return queue ? namedTask(queue.trimStart(), text) : parseTaskId(task);
}

/** Returns the topic to address for a task: its partition if it is given by id, or its queue if by name. */
export function topicOf(task: TaskId | NamedTask): string {
  return "offset" in task ? task.partition : task.topic;
}

export function topicPath(topic: string, action: string): string {
  return `/v1/topics${topicName(topic).split("/").map(encodeURIComponent).join("/")}:${action}`;
}

/**
 * Returns the path and the query of a task's route. A task's name goes in the query, because a proxy may decode and
 * normalize a path, which turns the name `a//b` into `a/b`.
 */
export function taskPath(task: string, action: string, query: Record<string, string | undefined> = {}): string {
  const parsed = parseTask(task);
  const prefix = `/v1/tasks${topicOf(parsed).split("/").map(encodeURIComponent).join("/")}`;
  if ("offset" in parsed) return `${prefix}@${parsed.offset}:${action}${queryOf(query)}`;
  return `${prefix}@named:${action}${queryOf({ task_name: parsed.text, ...query })}`;
}

/** Builds a URL query string from the parameters that are not empty. */
export function queryOf(parameters: Record<string, string | undefined>): string {
  const given = Object.entries(parameters).flatMap(([name, value]) =>
    value ? `${name}=${encodeURIComponent(value)}` : [],
  );
  return given.length ? `?${given.join("&")}` : "";
}
