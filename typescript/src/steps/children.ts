// The durable calls with which a handler starts other tasks, and `join`, which waits for its child tasks.

import { ChildFailed, StepRefused } from "../errors.js";
import { storedError } from "../task.js";
import { concernsSchema } from "../transport/reasons.js";
import type { LogEntry, NewMessage, NewStep } from "../transport/wire.js";
import { byteLength, type DataType } from "../values/codec.js";
import { checkNames, type Optional, type Options, PREFIX } from "../values/options.js";
import { reasonOf } from "../workers/outcome.js";
import type { Call } from "./call.js";
import { beforeDefer, beforeWithdrawal } from "./deferral-doubts.js";
import { isUseOf } from "./deferrals.js";
import { fingerprintOf, fingerprintOfItems, hashIn } from "./fingerprint.js";
import { storedFailure } from "./function.js";
import { REQUEST_LEN_MAX } from "./log.js";
import { SUBMIT_WITH_ACK } from "./path.js";
import { SPAWN_CHILDREN_MAX } from "./replay.js";
import type { Freshness } from "./store.js";
import { type CallTracker, checkName } from "./tracker.js";

const ENDS = ["done", "failed", "cancelled", "expired", "purged"] as const;

/** A task that `spawn` has started, and that returns an `R`. Pass it to `join`. */
export interface Child<R = unknown> {
  /** The name of the step log entry that has spawned the child. */
  readonly name: string;
  /** The child's index among those of its spawn entry, from 0. */
  readonly number: number;
  /** Carries the child's result type for the compiler. It does not exist at run time. */
  readonly "~result"?: [R];
}

export type JoinOptions<R = unknown> = Optional<{ returnErrors: boolean; resultType: DataType<R> }>;

export type DeferOptions = Omit<Options, "delay" | "expires"> &
  Optional<{
    /** The ways in which this task must end for the deferred task to run. The default is any. */
    on: readonly (typeof ENDS)[number][];
  }>;

/** The task that has deferred this one, and the state in which it has ended. */
export interface ParentEnd {
  task: string;
  state: string;
}

/** Encodes the messages of a spawn's child tasks, starting at the index `from`. */
type ChildEncoder = (from: number, freshness: Freshness) => Promise<NewMessage[]>;

/** @internal */
export class Children {
  /** The number of children that spawns have returned to the handler in this run. */
  spawned = 0;
  readonly #joined = new Set<LogEntry>();
  readonly #recordedJoins = new Map<string, Promise<void>>();
  readonly #withAck = new Map<string, NewMessage[]>();

  constructor(private readonly calls: CallTracker) {}

  get unjoined(): number {
    return this.spawned - this.#joined.size;
  }

  /** Records the children that the log does not have yet, in as many entries as they need. */
  spawn(name: string, topic: string, items: readonly unknown[], encodeFrom: ChildEncoder): Promise<Child[]> {
    const { calls } = this;
    const { log } = calls.run;
    return calls.named("spawn", name, fingerprintOfItems(items, topic), async (call) => {
      if (items.length > 1 && !log.find("spawn", call.name)) this.#checkRoom(call.name, items.length);
      const children: Child[] = [];
      let batches: NewMessage[][] | undefined;
      for (let part = 1; ; part++) {
        const entry = part === 1 ? call.name : `${call.name}/${part}`;
        let size = log.find("spawn", entry)?.count;
        if (size === undefined && children.length >= items.length) break;
        const piece = part === 1 ? call : this.#furtherPiece(call, entry, topic);
        if (size === undefined) {
          if (!batches) {
            // Validate the child tasks before the divergence check. A refused spawn is never recorded, so if the
            // handler catches the error, a replay would mistake the spawn for a new call.
            batches = split(this.#checkDuplicates(call.name, await encodeFrom(children.length, "recent")));
            await calls.admit(piece);
          }
          const record = (messages: NewMessage[]) => calls.record(piece, { tag: "spawn", spawn: { topic, messages } });
          batches = await recordFirst(batches, record, () => encodeFrom(children.length, "new"));
          size = batches.shift()?.length ?? 0;
        }
        for (let number = 0; number < size; number++) children.push({ name: entry, number });
      }
      if (children.length > items.length) log.path.shorten(call);
      else if (items.length > 1) this.#warnOfOtherItems(call);
      await calls.takeTurn(call, log.endOf("spawn", children.at(-1)?.name ?? call.name));
      this.spawned += children.length;
      return children;
    });
  }

  join(children: readonly Child[], options: JoinOptions): Promise<unknown[]> {
    checkNames(options, ["returnErrors", "resultType"]);
    if (!children.every(isChild)) throw new TypeError("`join` takes what `spawn` or `spawnMany` has resolved to");
    const { calls } = this;
    const { log } = calls.run;
    return calls.join(children[0], async (call) => {
      const unknown = children.find(({ name, number }) => !(number < (log.find("spawn", name)?.count ?? 0)));
      if (unknown) throw new StepRefused(unknown.name, "Invalid", "this task has not spawned that child");
      const outcomes = await calls.run.until(() => log.decideJoin(children), call);
      const failures = outcomes.map(failureOfChild);
      const first = failures.find((failure) => failure);
      if (first) await this.#recordJoin(first);
      await calls.takeTurn(call, log.endOfJoin(outcomes, first?.step));
      for (const outcome of outcomes) this.#joined.add(outcome);
      for (const failure of failures) {
        if (first && failure) calls.noteFailure(failure, "join", first.step);
      }
      if (first && !options.returnErrors) throw first;
      return outcomes.map(
        ({ name, value }, index) => failures[index] ?? calls.typed("join", name, value, options.resultType),
      );
    });
  }

  defer(
    name: string,
    topic: string,
    data: unknown,
    given: DeferOptions,
    encodeTask: (options: Options, freshness: Freshness) => Promise<NewMessage>,
  ): Promise<void> {
    const { on = ["done", "failed", "cancelled"], ...options }: DeferOptions & Options = given;
    if (!(on instanceof Array) || !on.length || !on.every((end) => ENDS.includes(end)))
      throw new TypeError(`\`on\` is an array with one or more of ${ENDS.join(", ")}`);
    if (options.delay != null || options.expires != null)
      throw new TypeError("a deferred task takes no `delay` or `expires`, which would count from now");
    const { calls } = this;
    const { log, owner } = calls.run;
    return calls.named("defer", name, fingerprintOf([data], topic), async (call) => {
      if (!log.find("defer", call.name)) {
        const message = await encodeTask(options, "recent");
        await calls.admit(call);
        if (log.deferrals.addsToInherited(call.name, call.fingerprint))
          calls.run.host.warn(
            `task ${owner.id} defers \`${call.name}\` with other data than an earlier task of its chain; both will run`,
          );
        for (const warning of beforeDefer(log, call)) calls.run.host.warn(`task ${owner.id} ${warning}`);
        const record = (messages: NewMessage[]) =>
          calls.record(call, { tag: "defer", spawn: { topic, messages, on: [...new Set(on)] } });
        await recordFirst([[message]], record, async () => [await encodeTask(options, "new")]);
      }
      await calls.takeTurn(call, log.endOf("defer", call.name));
      log.deferrals.returned(call.name, log.find("defer", call.name)?.index ?? -1);
    });
  }

  withdrawDeferred(name: string): Promise<void> {
    const { calls } = this;
    const { log, owner, host } = calls.run;
    checkName(name);
    const withdrawing = calls.named("withdraw", name, fingerprintOf([], name), async (call) => {
      const found = log.find("withdraw", call.name);
      // After a deploy, the entry with this number may precede a deferred task that this call must withdraw.
      if (found && log.deferrals.hasReturnedAfter(name, found.index)) return false;
      if (!found) {
        await calls.admit(call);
        const withdraws = this.#deferredAs(name, call.mark);
        for (const warning of beforeWithdrawal(log, name, call.mark, new Set(withdraws)))
          host.warn(`task ${owner.id} ${warning}`);
        await calls.record(call, { tag: "withdraw", withdraws });
      }
      await calls.takeTurn(call, log.endOf("withdraw", call.name));
      return true;
    });
    return withdrawing.then((isDone) => (isDone ? undefined : this.withdrawDeferred(name)));
  }

  submitWithAck(topic: string, encodeFrom: ChildEncoder): Promise<void> {
    return this.calls.unnumbered("submit", SUBMIT_WITH_ACK, async () => {
      const encoded = await encodeFrom(0, "delivery");
      const messages = this.#withAck.get(topic) ?? [];
      messages.push(...encoded);
      this.#withAck.set(topic, messages);
    });
  }

  /** Returns the entries that are to be stored with the ack. */
  entriesWithAck(): NewStep[] {
    return [...this.#withAck].flatMap(([topic, all]) =>
      split(all).map((messages) => ({ tag: "submit", name: SUBMIT_WITH_ACK, spawn: { topic, messages } })),
    );
  }

  /**
   * Returns the names of the entries that a withdrawal at `mark` applies to. One that an operator has accepted may come
   * before recorded `defer` calls, which it must leave armed.
   */
  #deferredAs(name: string, mark: number): string[] {
    const { log, host } = this.calls.run;
    const { armed } = log.deferrals;
    const names = new Set([...armed.map((entry) => entry.name), ...(host.simulation?.deferredNames() ?? [])]);
    for (const { tag, name, index = 0 } of armed) {
      if (tag === "defer" && index > mark && !log.path.hasAsked({ kind: tag, name })) names.delete(name);
    }
    return [...names].filter((numbered) => isUseOf(name, numbered)).sort();
  }

  #warnOfOtherItems({ name, fingerprint }: Call): void {
    const { log, owner, host } = this.calls.run;
    const recorded = hashIn(log.find("spawn", name)?.fingerprint ?? "");
    if (owner.workflow() && recorded && recorded !== hashIn(fingerprint))
      host.warn(`task ${owner.id} gives \`${name}\` other items than it has recorded, and gets the recorded children`);
  }

  /** Creates an internal durable call for the next part of a `spawnMany` that is too large for one step log entry. */
  #furtherPiece(call: Call, name: string, topic: string): Call {
    if (this.calls.names.next("spawn", name) !== name)
      throw new StepRefused(call.name, "Invalid", `another spawn has the name ${JSON.stringify(name)}`);
    const { path } = this.calls.run.log;
    const piece = { ...call, name, fingerprint: fingerprintOfItems([], topic) };
    path.ask(piece);
    if (path.isInserted(call)) path.insert(piece);
    return piece;
  }

  /**
   * Refuses children that share a `dedup` key, or outside a workflow warns of them. Only one of them would run, and a
   * join would return its result for each.
   */
  #checkDuplicates(step: string, messages: NewMessage[]): NewMessage[] {
    const keys = messages.flatMap(({ attributes }) => attributes[`${PREFIX}dedup-key`] || []);
    if (new Set(keys).size === keys.length) return messages;
    const { owner, host } = this.calls.run;
    const problem = "its children share a `dedup` key, so only one of them runs; spawn each with a key of its own";
    if (owner.workflow()) throw new StepRefused(step, "Invalid", problem);
    host.warn(`spawn ${JSON.stringify(step)}: ${problem}`);
    return messages;
  }

  /**
   * Refuses a spawn whose children do not all fit into the step log. The broker would refuse only the last entries,
   * after the children of the earlier ones have started.
   */
  #checkRoom(step: string, children: number): void {
    const room = this.calls.run.log.roomForChildren();
    if (children <= room) return;
    const advice = "give each child several items, or let children spawn the rest";
    throw new StepRefused(step, "StepLogFull", `the log has room for ${room} children, not ${children}; ${advice}`);
  }

  /**
   * Records a failed join. A retry of the parent cuts its log at this entry, and so sees the outcome of a retried
   * child.
   */
  async #recordJoin({ step, cause: { type, message } }: ChildFailed): Promise<void> {
    const { log, writer } = this.calls.run;
    if (log.find("join", step)) return;
    const entry = this.calls.flagged({ tag: "join", name: step, ...storedFailure({ type, message }) });
    const recording = this.#recordedJoins.get(step) ?? writer.record(entry);
    this.#recordedJoins.set(step, recording);
    await recording;
  }
}

/**
 * Records the first of the batches, and returns them. If their queue has begun to enforce a schema, it does so with the
 * messages from `encodeAgain` instead.
 */
async function recordFirst(
  batches: NewMessage[][],
  record: (messages: NewMessage[]) => Promise<void>,
  encodeAgain: () => Promise<NewMessage[]>,
): Promise<NewMessage[][]> {
  const lacksSchema = ({ schema_id }: NewMessage) => schema_id === undefined;
  const [first = []] = batches;
  try {
    await record(first);
    return batches;
  } catch (error) {
    if (!(error instanceof StepRefused && concernsSchema(error) && first.some(lacksSchema))) throw error;
    const messages = await encodeAgain();
    if (messages.some(lacksSchema)) throw error;
    const renewed = split(messages);
    await record(renewed[0] ?? []);
    return renewed;
  }
}

function isChild(value: unknown): boolean {
  const { name, number } = Object(value) as Partial<Child>;
  return typeof name === "string" && Number.isInteger(number) && Number(number) >= 0;
}

function failureOfChild({ name, child = 0, task = "", state = "", error, value }: LogEntry): ChildFailed | undefined {
  const given = state === "done" ? storedError(value) : (error ?? { type: "", message: "", traceback: "" });
  if (!given) return undefined;
  const cause = { type: given.type, message: given.message, traceback: given.traceback };
  const reason = reasonOf(cause);
  const subject = `child ${child} of ${JSON.stringify(name)}${task && ` (${task})`}`;
  return new ChildFailed(`${subject} ended as ${state}${reason && `: ${reason}`}`, name, task, state, cause);
}

/** Divides children among spawn entries. An oversized child gets an entry of its own, which the broker may refuse. */
function split(messages: NewMessage[]): NewMessage[][] {
  const batches: NewMessage[][] = [];
  let total = 0;
  for (const message of messages) {
    const length = byteLength(JSON.stringify(message));
    const batch = batches.at(-1);
    if (batch && batch.length < SPAWN_CHILDREN_MAX && total + length <= REQUEST_LEN_MAX) {
      batch.push(message);
      total += length;
    } else {
      batches.push([message]);
      total = length;
    }
  }
  return batches;
}
