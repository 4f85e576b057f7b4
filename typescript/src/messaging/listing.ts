// Lists tasks, at once or in pages. A listing that would leave tasks out throws an error.

import { Refused } from "../errors.js";
import type { TaskName } from "../queue.js";
import { infoOf, type TaskInfo, type TaskState } from "../task.js";
import type { Transport } from "../transport/transport.js";
import type { TaskList } from "../transport/wire.js";
import { checkTaskName, topicName } from "../values/names.js";
import { checkNames, checkText, choice, type Optional } from "../values/options.js";
import { fullRoot, listTasks } from "./trees.js";

const PAGE_LEN_DEFAULT = 100;
const PAGE_LEN_MAX = 1_000;

export type ListOptions = Optional<{
  root: string | TaskName;
  /** A fairness, routing or deduplication key. */
  key: string;
  state: TaskState | "failed" | "held";
  /** Only the tasks that wait for the signal with this name. */
  signal: string;
  /** Only the tasks that wait for any signal or answer. */
  needsInput: boolean;
  /** Only the task that has this name in each queue, even if it is finished. */
  taskName: string;
  /** The maximum number of tasks to return. By default, `tasks` returns all, and `taskPage` 100. */
  limit: number;
}>;

export interface TaskPage {
  tasks: TaskInfo[];
  /** The `cursor` of the next page, or undefined after the last. */
  nextCursor: string | undefined;
}

type Filters = Record<"topic" | "root" | "key" | "state" | "signal" | "needs_input" | "task_name", string>;

export class Listing {
  private constructor(
    private readonly transport: Transport,
    private readonly filters: Filters,
    private readonly limit: number | undefined,
  ) {}

  static async of(transport: Transport, topic: string, options: ListOptions): Promise<Listing> {
    checkNames(options, ["root", "key", "state", "signal", "needsInput", "taskName", "limit"]);
    checkText("signal", options.signal ?? "");
    if (options.taskName !== undefined) checkTaskName(options.taskName);
    const filters = {
      topic: topic && topicName(topic),
      root: await fullRoot(transport, options.root ?? "", "ReadPayload"),
      key: options.key ?? "",
      state: choice(options.state ?? ""),
      signal: options.signal ?? "",
      needs_input: options.needsInput ? "true" : "",
      task_name: options.taskName ?? "",
    };
    return new Listing(transport, filters, options.limit);
  }

  /** Returns `limit` tasks, or all if there is no limit or fewer match. */
  async all(): Promise<TaskInfo[]> {
    const limit = this.limit ?? Infinity;
    const found = await this.#request(limit, "");
    const first = this.#read(found);
    if (first.length === limit || !(found.is_truncated || found.gaps.length)) return first;
    // The unpaged result stays in front, because only it begins with the running or the latest tasks.
    const keyOf = (task: TaskInfo) => `${task.id} ${task.subscription}`;
    const tasks = new Map(first.map((task) => [keyOf(task), task]));
    let cursor: string | undefined;
    do {
      const page = await this.page(cursor, PAGE_LEN_MAX);
      for (const task of page.tasks) tasks.set(keyOf(task), task);
      cursor = page.nextCursor;
    } while (cursor && tasks.size < limit);
    return [...tasks.values()].slice(0, limit);
  }

  /** Skips empty pages, which the broker returns because it bounds the work of each. */
  async page(cursor: string | undefined, limit = this.limit ?? PAGE_LEN_DEFAULT): Promise<TaskPage> {
    for (;;) {
      const found = await this.#request(limit, cursor || "start");
      if (found.gaps.length) throw new Refused(`the listing is incomplete: ${found.gaps.join("; ")}`, "precondition");
      cursor = found.next_cursor;
      if (found.tasks.length || !cursor) return { tasks: this.#read(found), nextCursor: cursor };
    }
  }

  #request(limit: number, cursor: string): Promise<TaskList> {
    return listTasks(this.transport, { ...this.filters, cursor, limit: String(Math.min(limit, PAGE_LEN_MAX)) });
  }

  #read(found: TaskList): TaskInfo[] {
    return found.tasks.map((task) => infoOf(task, this.transport.readInteger));
  }
}
