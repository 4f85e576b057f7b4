// The supervisor's side of one child process: gives it tasks, enforces their limits, and explains its end.

import type { ChildProcess } from "node:child_process";
import { once } from "node:events";
import type { Duplex } from "node:stream";
import { asError } from "../errors.js";
import { after, afterReading, Deferred, onAbort } from "../transport/async.js";
import type { Log } from "../transport/log.js";
import type { Failure } from "../transport/wire.js";
import type { Verdict } from "../workers/attempt.js";
import type { Job } from "../workers/executor.js";
import { Channel, CHANNEL_DESCRIPTOR, type FromChild, packError, type ToChild, unpackVerdict } from "./channel.js";
import { DEFAULT_GRACE, type PoolLimits } from "./command.js";
import { KILLED_MS, killGroup, type Launch, residentBytes, spawnModule } from "./launch.js";

/** How long an interrupted handler has before its process is killed. */
const INTERRUPT_MS = 2_000;
/** How long a child process has to flush its telemetry and exit, even without a grace period. */
const EXIT_MS = 3_000;
/** How long a child has to accept a task. Code that an earlier task has left running may block its event loop. */
const TAKE_MS = 30_000;
/** How long the last messages of a dead child are awaited, if another process keeps its socket open. */
const DRAIN_MS = 1_000;
const MEMORY_CHECK_MS = 200;
const GRACE_CHECK_MS = 100;

type Message<Type> = Extract<FromChild, { type: Type }>;

export type Ending =
  { type: "done"; verdict: Verdict | undefined } | { type: "died"; failure: Failure; wasTaken: boolean };

interface Assignment {
  job: Job;
  ending: Deferred<Ending>;
  isTaken: boolean;
  cancelTakeLimit: () => void;
}

export class Subprocess {
  /** Whether the child can take another task. */
  isUsable = true;
  tasksTaken = 0;
  readonly #ended = new Deferred<string>();
  /** Resolves to a phrase such as "was killed by SIGSEGV", after the child's last message. */
  readonly ended = this.#ended.promise;
  readonly #ready = new Deferred<Message<"ready"> | undefined>();
  /** Resolves when the child has imported the modules, or to nothing if it ends before. */
  readonly ready = this.#ready.promise;
  readonly #channel: Channel<ToChild, FromChild>;
  #assignment: Assignment | undefined;
  #hasExited = false;
  #isKilled = false;
  #wasInterrupted = false;
  #bytesAtStart = 0;
  #leakedBytes = 0;
  /** Why the supervisor has killed the child, if that decides the task's failure. */
  #killedFor: Failure | undefined;

  /** Rejects if the system cannot create the process. */
  static async start(launch: Launch, limits: PoolLimits, logger: Log): Promise<Subprocess> {
    // Give the child a free debugger port, because the supervisor uses the configured one.
    const isInspected = [...launch.nodeOptions, launch.env.NODE_OPTIONS].join(" ").includes("--inspect");
    const nodeOptions = isInspected ? [...launch.nodeOptions, "--inspect-port=0"] : launch.nodeOptions;
    const child = spawnModule("child-main.js", { ...launch, nodeOptions }, ["ignore", "inherit", "inherit", "pipe"]);
    if (child.pid === undefined) throw asError((await once(child, "error"))[0]);
    return new Subprocess(child, child.pid, limits, logger);
  }

  private constructor(
    child: ChildProcess,
    readonly pid: number,
    private readonly limits: PoolLimits,
    private readonly logger: Log,
  ) {
    const socket = child.stdio[CHANNEL_DESCRIPTOR] as Duplex;
    this.#channel = new Channel(socket, (message) => this.#receive(message));
    child.on("exit", () => {
      this.kill();
      this.#hasExited = true;
      this.#ended.onEnd(afterReading(DRAIN_MS, () => socket.destroy()));
    });
    child.on("close", (code, signal) => {
      this.#end(signal ? `was killed by ${signal}` : `ended with exit code ${String(code)}`);
    });
  }

  run(job: Job, worker: number): Promise<Ending> {
    const { message } = job.lease;
    const ending = new Deferred<Ending>();
    const cancelTakeLimit = afterReading(TAKE_MS, () =>
      this.#killOverdue(`it has not taken a task within ${TAKE_MS / 1000} s`),
    );
    this.#assignment = { job, ending, isTaken: false, cancelTakeLimit };
    const error = message.decoded?.error;
    this.#channel.send({ type: "run", worker, message, schemaError: error && packError(error) });
    ending.onEnd(cancelTakeLimit);
    ending.onEnd(onAbort(job.ctx.signal, (reason) => this.#interrupt(reason, ending)));
    return ending.promise;
  }

  /**
   * Tells an idle child to exit, and kills it after `EXIT_MS`. The child gets more time while `hasGrace` returns true,
   * unless an interrupted handler may still be running in it.
   */
  async retire(hasGrace: () => boolean = () => false): Promise<void> {
    this.isUsable = false;
    this.#channel.send({ type: "exit" });
    const check = () => {
      if (this.#wasInterrupted) this.#killOverdue("it has not exited after its task was interrupted");
      else if (hasGrace()) cancelCheck = after(GRACE_CHECK_MS, check);
      else
        this.#killOverdue(`its exit hooks have not finished; to allow more time, raise --grace above ${DEFAULT_GRACE}`);
    };
    let cancelCheck = after(EXIT_MS, check);
    await this.ended;
    cancelCheck();
  }

  /** Tells the running workflow that the grace period has begun. */
  announceShutdown(): void {
    this.#channel.send({ type: "shutdown" });
  }

  kill(): void {
    this.isUsable = false;
    // Send no signal after the child's exit, because its process id may have been reused.
    if (!this.#hasExited) killGroup(this.pid);
    if (!this.#isKilled) this.#ended.onEnd(afterReading(KILLED_MS, () => this.#abandon()));
    this.#isKilled = true;
  }

  #killOverdue(cause: string): void {
    if (!this.#isKilled) this.logger.warn(`killing child process ${this.pid}, because ${cause}`);
    this.kill();
  }

  /**
   * Stops waiting for a killed child that has not exited, which frees its slot in the pool. With a SIGKILL pending, the
   * process runs no more code of its task.
   */
  #abandon(): void {
    if (this.#hasExited) return;
    this.logger.error(
      `child process ${this.pid} still exists ${KILLED_MS / 1000} s after it was killed; continuing without it`,
    );
    this.#end("was killed by SIGKILL");
  }

  #interrupt(reason: Error, ending: Deferred<Ending>): void {
    this.isUsable = false;
    this.#wasInterrupted = true;
    this.#channel.send({ type: "abort", reason: packError(reason) });
    ending.onEnd(after(INTERRUPT_MS, () => this.#killOverdue("its handler has not ended after an interruption")));
  }

  #receive(message: FromChild): void {
    const assignment = this.#assignment;
    if (message.type === "ready") {
      this.#bytesAtStart = message.residentBytes;
      this.#ready.resolve(message);
    }
    if (!assignment) return;
    if (message.type === "taken") this.#taken(assignment);
    else if (message.type === "call") void this.#call(assignment.job, message);
    else if (message.type === "done") this.#done(assignment, message);
  }

  #taken(assignment: Assignment): void {
    assignment.isTaken = true;
    assignment.cancelTakeLimit();
    assignment.job.onStart();
    this.tasksTaken++;
    if (this.limits.bytesPerChild === Infinity) return;
    const timer = setInterval(() => this.#checkMemory(), MEMORY_CHECK_MS);
    assignment.ending.onEnd(() => clearInterval(timer));
  }

  async #call({ lease }: Job, { call, method, args }: Message<"call">): Promise<void> {
    try {
      const value: unknown = await Reflect.apply(lease[method].bind(lease), undefined, args);
      this.#channel.send({ type: "return", call, value });
    } catch (error) {
      this.#channel.send({ type: "return", call, error: packError(asError(error)) });
    }
  }

  #done({ ending }: Assignment, done: Message<"done">): void {
    const { tasksPerChild, bytesPerChild } = this.limits;
    // Do not reuse an interrupted child: after an uncaught error in a callback, the handler may still be running.
    if (done.wasInterrupted || this.tasksTaken >= tasksPerChild || done.residentBytes > bytesPerChild) {
      this.isUsable = false;
    }
    this.#wasInterrupted ||= done.wasInterrupted;
    this.#leakedBytes = Math.max(0, done.residentBytes - this.#bytesAtStart);
    this.#assignment = undefined;
    ending.resolve({ type: "done", verdict: done.verdict && unpackVerdict(done.verdict) });
  }

  #checkMemory(): void {
    const used = residentBytes(this.pid) ?? 0;
    // Memory that earlier tasks have leaked does not count against this task. The child is replaced when the task ends.
    if (used - this.#leakedBytes <= this.limits.bytesPerChild) return;
    this.#killedFor = failure("MemoryLimitExceeded", `the task's process ${exceedsMemory(used, this.limits)}`);
    this.kill();
  }

  #end(how: string): void {
    this.#ready.resolve(undefined);
    this.#ended.resolve(how);
    this.#assignment?.ending.resolve({
      type: "died",
      failure: this.#killedFor ?? failure("WorkerCrashed", `the task's process ${how}`),
      wasTaken: this.#assignment.isTaken,
    });
  }
}

export function exceedsMemory(used: number, { bytesPerChild }: PoolLimits): string {
  const mebibytes = (bytes: number) => `${Number((bytes / 2 ** 20).toFixed(1))} MiB`;
  return `used ${mebibytes(used)}, and --max-memory-per-child is ${mebibytes(bytesPerChild)}`;
}

function failure(type: string, message: string): Failure {
  return { type, message, traceback: "", permanent: false };
}
