// Runs the code that `replays/programs.py` generates, through the public API. `world` has the effects and sees the values.

import { setTimeout as sleep } from "node:timers/promises";
import { ChildFailed, PermanentError, StepFailed, WaitTimeout } from "danube-tasks";

export const CHILDREN = "/default/children";
const ITEMS = ["a", "b", "c"];

export class Outage extends Error {}

export function isRecordedFailure(error) {
  return [StepFailed, WaitTimeout, ChildFailed].some((type) => error instanceof type);
}

/** Gives a step's function its name, or wraps it in an arrow function that calls it by that name. */
function asWritten({ function: name = "effect", is_anonymous }, run) {
  if (is_anonymous) return new Function(name, `return (...args) => ${name}(...args)`)(run);
  return Object.defineProperty(run, "name", { value: name });
}

function textOf(error) {
  if (error instanceof WaitTimeout) return "timeout";
  return error.type === "StepInterrupted" ? "interrupted" : error.message;
}

export class Interpreter {
  /** `duration` is that of each sleep and timeout. */
  constructor(ctx, world, duration) {
    this.ctx = ctx;
    this.world = world;
    this.duration = duration;
    this.latest = new Map();
    this.functions = new Map();
  }

  async run(block) {
    for (const node of block) {
      if (node.reports) await this.ctx.progress(node.name);
      if (node.late_ms) await sleep(node.late_ms);
      await this[node.kind](node);
    }
  }

  async observe(node, call) {
    try {
      const value = await call;
      this.world.got(node, String(value));
      return value;
    } catch (error) {
      if (isRecordedFailure(error)) this.world.got(node, textOf(error));
      throw error;
    }
  }

  step(node) {
    // Strict steps in a loop are lookalikes if only their function objects differ.
    const key = `${node.is_closure ? node.call : node.place} ${node.name}`;
    this.latest.set(key, node);
    const run = async () => {
      const node = this.latest.get(key);
      const effect = await this.world.run(node, this.ctx.stepKey);
      if (effect.pause_ms) await sleep(effect.pause_ms);
      if (effect.is_down) throw new Outage(effect.token);
      if (node.mode === "fails_permanently") throw new PermanentError(effect.token);
      return effect.token;
    };
    const options = { ...node.options, ...(node.args.length ? { args: node.args } : {}) };
    if (!this.functions.has(key)) this.functions.set(key, asWritten(node, run));
    return this.observe(node, this.ctx.step(node.name, this.functions.get(key), options));
  }

  sleep(node) {
    return this.ctx.sleep(node.name, this.duration);
  }

  wait(node) {
    const timeout = this.duration;
    const options = { "": {}, timeout: { timeout }, default: { timeout, default: "silence" } };
    this.world.waits(node);
    return this.observe(node, this.ctx.wait(node.name, options[node.mode]));
  }

  async child(node) {
    const child = await this.ctx.spawn(node.name, CHILDREN, { call: node.call, mode: node.mode });
    await this.observe(node, this.ctx.join(child));
  }

  defer(node) {
    return this.observe(node, this.ctx.defer(node.name, CHILDREN, { call: node.call }));
  }

  async submit(node) {
    await this.ctx.submitWithAck(CHILDREN, { call: node.call });
    this.world.submits(node);
  }

  async patched(node) {
    const isPatched = await this.observe(node, this.ctx.patched(node.name));
    await this.run(node.blocks[isPatched ? 0 : 1]);
  }

  async recorded_set(node) {
    for (const item of await this.ctx.step(node.name, () => new Set(ITEMS))) await this.run(node.blocks[ITEMS.indexOf(item)]);
  }

  async try({ blocks: [body, otherwise] }) {
    try {
      await this.run(body);
    } catch (error) {
      if (!(error instanceof Outage || isRecordedFailure(error))) throw error;
      await this.run(otherwise);
    }
  }

  async gather(node) {
    const branches = node.blocks.map((block) => this.run(block));
    if (node.mode === "settled") await Promise.allSettled(branches);
    await Promise.all(branches);
  }

  async race(node) {
    const contestants = node.blocks.slice(0, 2);
    const { index } =
      node.mode === "native"
        ? await Promise.race(contestants.map((block, index) => this.run(block).then(() => ({ index }))))
        : await this.ctx.race(contestants.map((block) => () => this.run(block)));
    this.world.got(node, String(index));
    await this.run(node.blocks[2 + index]);
  }
}
