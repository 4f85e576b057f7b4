// Ends a task with a successor, and decides when its log is long enough for that.

import { asError, StepRefused } from "../errors.js";
import type { NewMessage, NewStep } from "../transport/wire.js";
import { bytesOf, encode, exceeds } from "../values/codec.js";
import { LARGE_VALUE_LEN_MAX } from "../values/sizes.js";
import { never } from "./call.js";
import type { Children } from "./children.js";
import { fieldsOf } from "./replay.js";
import type { CallTracker } from "./tracker.js";

const NAME = "continue";
const LONG_NAME = "log";
/** `shouldContinue` becomes true at this many log entries, or at `LONG_LEN` bytes of recorded values. */
const LONG_ENTRIES = 30;
const LONG_LEN = 1 << 20;
/**
 * `shouldContinue` is normally false until all recorded calls are replayed. Once the step log has this many entries, or
 * `OVERDUE_LEN` bytes, it stops waiting for skipped calls, which a deploy may have removed.
 */
const OVERDUE_ENTRIES = 1_000;
const OVERDUE_LEN = 8 << 20;

/** @internal */
export class Continuation {
  /** The log entry that starts the successor task. It is stored with the ack. */
  entry: NewStep | undefined;
  #isContinuing = false;
  #hasHandlerEnded = false;
  /** Why the last `continueWith` has failed. The handler may not have awaited it. */
  #failure: Promise<Error | undefined> | undefined;
  /** The error thrown when the handler first made a durable call after `continueWith`. */
  #misuse: StepRefused | undefined;
  /** The number of calls of `shouldContinue`. */
  #questions = 0;

  constructor(
    private readonly calls: CallTracker,
    private readonly children: Children,
  ) {}

  get isRequested(): boolean {
    return !!this.#failure;
  }

  continueWith(topic: string, encodeSuccessor: () => Promise<NewMessage>): Promise<void> {
    if (this.calls.currentBranch?.hasLost) return never();
    const prepared = this.#prepare(topic, encodeSuccessor);
    this.#failure = prepared.then(() => undefined, asError);
    return prepared;
  }

  /**
   * Returns whether the step log is long enough for `continueWith`. The first call that returns true is recorded, so
   * that changed code cannot get true earlier, in the middle of a replay.
   */
  shouldContinue(): Promise<boolean> {
    const { calls } = this;
    const { run } = calls;
    calls.checkOutsideStep("shouldContinue");
    if ([...calls.open].some(({ kind }) => kind === "long"))
      throw new StepRefused("shouldContinue", "Invalid", "two branches call it at the same time");
    return calls.unnumbered("long", LONG_NAME, async (call) => {
      const question = ++this.#questions;
      const found = run.log.find("long", LONG_NAME);
      if (found) return question >= Number(fieldsOf(found).call);
      if (!this.#isLong() || this.#isReplaying()) return false;
      const entry = calls.flagged({ tag: "long", name: LONG_NAME, value: encode({ call: question }) });
      // Hold back other calls' results during this write. A replay does not wait here, and must see the same order.
      await run.holdTurns(() => run.writer.record(entry));
      calls.noteReturn(call);
      return true;
    });
  }

  /** Throws if the handler makes a durable call, or parks its task, after it has called `continueWith`. */
  checkCall(): void {
    if (!this.#isContinuing || this.#hasHandlerEnded) return;
    throw (this.#misuse ??= invalid("the handler goes on after `continueWith`; `return` it"));
  }

  /** Notes that the handler has ended, so that middleware may make durable calls even after `continueWith`. */
  endHandler(): void {
    this.#hasHandlerEnded = true;
  }

  /** Called when the handler returns. Throws if its `continueWith` failed, or was followed by a call or a result. */
  async checkReturn(value: unknown): Promise<void> {
    const failure = (await this.#failure) ?? this.#misuse;
    if (failure) throw failure;
    if (!this.entry) return;
    if (value != null) throw invalid("the handler returns a value after `continueWith`; `return` it");
    const { host, owner } = this.calls.run;
    const { unjoined } = this.children;
    if (unjoined)
      host.warn(
        `task ${owner.id} continues without having joined ${unjoined} child(ren); its successor cannot join them`,
      );
  }

  async #prepare(topic: string, encodeSuccessor: () => Promise<NewMessage>): Promise<void> {
    const { calls } = this;
    calls.checkOutsideStep(NAME);
    if (calls.currentBranch) throw invalid("it is inside a race; call it once the race has ended");
    const other = [...calls.open].find(({ kind }) => kind !== "submit");
    if (other)
      throw invalid(`another branch is in ${other.kind} ${JSON.stringify(other.name)}; await it, or use ctx.race`);
    this.#isContinuing = true;
    try {
      const message = await calls.run.call(NAME, encodeSuccessor);
      this.#checkSize(message);
      this.entry = { tag: "continue", name: NAME, spawn: { topic, messages: [message], is_successor: true } };
      calls.run.log.path.hasSuccessor = true;
      calls.run.log.path.strict.passesData();
    } catch (error) {
      this.#isContinuing = false;
      throw error;
    }
  }

  /** Refuses data that the broker would refuse with the ack. Warns before, since a session's state tends to grow. */
  #checkSize(message: NewMessage): void {
    if (!exceeds(message, (3 * LARGE_VALUE_LEN_MAX) / 4)) return;
    const size = bytesOf(message).length;
    if (size > LARGE_VALUE_LEN_MAX) {
      const advice = "store the data elsewhere, and pass a reference";
      const reason = `it has ${size} bytes, and at most ${LARGE_VALUE_LEN_MAX} are stored; ${advice}`;
      throw new StepRefused(NAME, "StepTooLarge", reason);
    }
    const { host, owner } = this.calls.run;
    host.warn(
      `task ${owner.id} continues with ${size} bytes of data, and fails above ${LARGE_VALUE_LEN_MAX}; ` +
        "shorten it, or pass a reference",
    );
  }

  #isLong(): boolean {
    const { highestMark, receivedLength } = this.calls;
    return highestMark + 1 + this.children.spawned >= LONG_ENTRIES || receivedLength >= LONG_LEN;
  }

  #isReplaying(): boolean {
    const { path, nextIndex } = this.calls.run.log;
    const isOverdue = nextIndex >= OVERDUE_ENTRIES || this.calls.receivedLength >= OVERDUE_LEN;
    return !!path.firstUnused(isOverdue ? this.calls.highestMark : -1);
  }
}

function invalid(message: string): StepRefused {
  return new StepRefused(NAME, "Invalid", message);
}
