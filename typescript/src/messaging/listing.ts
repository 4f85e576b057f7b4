// Lists tasks, at once or in pages, and reports what a listing leaves out.

import { Refused, TimeoutError } from "../errors.js";
import type { TaskName } from "../queue.js";
import { infoOf, type TaskInfo, type TaskState } from "../task.js";
import type { Transport } from "../transport/transport.js";
import type { TaskList } from "../transport/wire.js";
import { checkTaskName, topicName } from "../values/names.js";
import { checkNames, checkText, choice, type Optional } from "../values/options.js";
import { fullRoot, listTasks } from "./trees.js";

const LIMIT_DEFAULT = 100;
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
  /** The maximum number of tasks to return. The default is 100. */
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
    private readonly limit: number,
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
    return new Listing(transport, filters, options.limit ?? LIMIT_DEFAULT);
  }

  /** Returns up to `limit` tasks, and warns if there may be more. */
  async first(): Promise<TaskInfo[]> {
    const found = await this.#request(this.limit, "");
    const count = found.tasks.length;
    if (this.limit > PAGE_LEN_MAX && found.is_truncated) {
      try {
        return await this.#extend(found.tasks.map((task) => infoOf(task, this.transport.readInteger)));
      } catch (error) {
        // Fall back to the unpaged result, because a paged listing fails if one broker is down.
        if (!(error instanceof Refused || error instanceof TimeoutError)) throw error;
        this.transport.logger.warn(`cannot list more than ${count} tasks: ${error.message}`);
      }
    }
    if ((this.filters.key || this.filters.task_name) && found.gaps.length && !count)
      throw new Refused(this.#describeGaps(found));
    if (found.is_truncated) this.#warnOfCut(count);
    return this.#read(found);
  }

  /** Skips empty pages, which the broker returns because it bounds the work of each. */
  async page(cursor: string | undefined): Promise<TaskPage> {
    for (;;) {
      const found = await this.#request(this.limit, cursor || "start");
      const tasks = this.#read(found);
      cursor = found.next_cursor;
      if (tasks.length || !cursor) return { tasks, nextCursor: cursor };
    }
  }

  /**
   * Adds the tasks of a paged listing to the unpaged result `first`. Those of `first` stay in front, because a paged
   * listing does not begin with the running or the latest tasks.
   */
  async #extend(first: TaskInfo[]): Promise<TaskInfo[]> {
    const keyOf = (task: TaskInfo) => `${task.id} ${task.subscription}`;
    const tasks = new Map(first.map((task) => [keyOf(task), task]));
    let cursor: string | undefined;
    do {
      const page = await this.page(cursor);
      for (const task of page.tasks) tasks.set(keyOf(task), task);
      cursor = page.nextCursor;
    } while (cursor && tasks.size <= this.limit);
    if (tasks.size > this.limit) this.#warnOfCut(this.limit);
    return [...tasks.values()].slice(0, this.limit);
  }

  #request(limit: number, cursor: string): Promise<TaskList> {
    return listTasks(this.transport, { ...this.filters, cursor, limit: String(Math.min(limit, PAGE_LEN_MAX)) });
  }

  #read(found: TaskList): TaskInfo[] {
    if (found.gaps.length) this.transport.logger.warn(this.#describeGaps(found));
    return found.tasks.map((task) => infoOf(task, this.transport.readInteger));
  }

  #describeGaps({ gaps }: TaskList): string {
    const { key } = this.filters;
    return `${key ? `the search for key ${JSON.stringify(key)}` : "the listing"} is incomplete: ${gaps.join("; ")}`;
  }

  #warnOfCut(count: number): void {
    const remedy = "raise `limit`, or use `taskPage`";
    this.transport.logger.warn(`the listing was cut after ${count} tasks, and more may match; ${remedy}`);
  }
}
