// The state machine of slots and isolation, against a model of brokers and handlers that act in a random order.

import assert from "node:assert/strict";
import { test } from "node:test";
import { ABANDONED_MS } from "./node_modules/danube-tasks/dist/workers/isolation.js";
import { KEEP_ALIVE_MS, KEEP_MS, Slots } from "./node_modules/danube-tasks/dist/workers/scheduler.js";

const range = (length) => Array.from({ length }, (_, index) => index);

class Model {
  slots = new Slots();
  now = 0;
  wakeAt = Infinity;
  /** The deliveries whose lease or handler has not ended. */
  held = new Set();
  /** The responses that are under way. */
  responses = [];
  tasks = [];

  constructor(seed, children) {
    this.seed = seed;
    this.children = children;
    this.workers = range(1 + this.below(3)).map(() => ({ concurrency: 1 + this.below(4), queue: [] }));
    for (const worker of this.workers) {
      this.slots.add(worker, { concurrency: worker.concurrency, isPooled: children > 0 });
      this.slots.ready(worker);
      for (let count = this.below(6); count; count--) this.submit(worker);
    }
    // One task at a time waits, for a task of a worker of its own, so that the slots alone cause no deadlock.
    this.helper = { concurrency: 1, queue: [] };
    if (children) return;
    this.workers.push(this.helper);
    this.slots.add(this.helper, { concurrency: 1, isPooled: false });
    this.slots.ready(this.helper);
  }

  below(limit) {
    this.seed = (Math.imul(this.seed, 1664525) + 1013904223) >>> 0;
    return Math.floor((this.seed / 2 ** 32) * limit);
  }

  submit(worker) {
    const task = { worker, isSuspect: !this.below(4), isDone: false };
    this.tasks.push(task);
    worker.queue.push(task);
    return task;
  }

  get running() {
    return [...this.held].filter(({ isRunning }) => isRunning);
  }

  run() {
    for (let step = 0; step < 5_000; step++) {
      this.slots.setIdleChildren(Math.max(0, this.children - this.running.length));
      const steps = this.steps();
      if (steps.length && this.below(3)) steps[this.below(steps.length)]();
      else if (!this.plan() && !steps.length && !this.steps().length) {
        if (!this.held.size && this.tasks.every(({ isDone, worker }) => isDone || worker.isStopped)) return;
        assert.notEqual(this.wakeAt, Infinity, "deadlock");
        this.now = this.wakeAt;
      }
      if (!this.below(40)) this.now += this.below(1_000);
      if (!this.below(150)) this.loseLease();
      if (!this.below(600)) this.stop(this.workers[0]);
      this.check();
    }
    assert.fail("livelock");
  }

  steps() {
    const canAnswer = ({ call, queue, isInterrupted, isStopped }) =>
      call && (!call.waits || queue.length || isInterrupted || isStopped);
    const canAct = ({ isPaused, awaited, hasLease }) => !isPaused && (!awaited || awaited.isDone || !hasLease);
    return [
      ...this.workers.filter(canAnswer).map((worker) => () => this.answer(worker)),
      ...this.running.filter(canAct).map((delivery) => () => this.act(delivery)),
      ...this.responses.map((_, index) => () => this.responses.splice(index, 1)[0]()),
    ];
  }

  answer(worker) {
    const { max } = worker.call;
    const batch = worker.queue.splice(0, max).sort((a, b) => b.isSuspect - a.isSuspect);
    for (const task of batch) {
      const delivery = { task, hasLease: true, isOnStandby: task.isSuspect };
      this.held.add(delivery);
      if (this.slots.admit(worker, delivery, task.isSuspect)) this.begin(delivery);
      // Only a suspect or a shutdown is a reason not to start a task.
      else assert.ok(task.isSuspect || worker.isStopped || [...this.held].some(({ task }) => task.isSuspect));
    }
    worker.call = undefined;
    const hasMore = max ? batch.length === max : worker.queue.length > 0;
    this.slots.answered(worker, hasMore, this.now);
    this.slots.ready(worker);
  }

  begin(delivery) {
    assert.ok(!delivery.isOnStandby && !delivery.isRunning);
    delivery.isRunning = true;
  }

  act(delivery) {
    if (delivery.awaited) {
      delivery.awaited = undefined;
      delivery.isPaused = !this.slots.endWait(delivery);
    } else if (!this.children && delivery.task.worker !== this.helper && delivery.hasLease && !this.below(3)) {
      delivery.awaited = this.submit(this.helper);
      this.slots.beginWait(delivery, this.now);
    } else {
      delivery.isRunning = false;
      this.slots.handlerEnded(delivery);
      if (!delivery.hasLease) this.held.delete(delivery);
      this.responses.push(() => this.endLease(delivery, true));
    }
  }

  endLease(delivery, isDone) {
    if (!delivery.hasLease) return;
    delivery.hasLease = false;
    if (!delivery.isRunning) this.held.delete(delivery);
    if (isDone) delivery.task.isDone = true;
    else delivery.task.worker.queue.unshift(delivery.task);
    this.slots.leaseEnded(delivery, this.now);
  }

  loseLease() {
    const delivery = [...this.held][this.below(this.held.size)];
    if (delivery) this.endLease(delivery, !this.below(2));
  }

  stop(worker) {
    worker.isStopped = true;
    this.slots.stop(worker);
  }

  plan() {
    const { effects, wakeAt } = this.slots.plan(this.now);
    assert.ok(wakeAt > this.now);
    this.wakeAt = wakeAt;
    for (const effect of effects) this.perform(effect);
    return effects.length;
  }

  perform({ type, worker, call, task: delivery }) {
    if (type === "call") {
      assert.ok(!worker.call && !worker.isStopped);
      Object.assign(worker, { call, isInterrupted: false });
    } else if (type === "interrupt") worker.isInterrupted = true;
    else if (type === "resume") delivery.isPaused = false;
    else if (type === "release") {
      assert.ok(!delivery.isRunning);
      this.responses.push(() => this.endLease(delivery, false));
    } else if (type === "run") {
      if (delivery.hasLease) this.begin(delivery);
      else this.slots.handlerEnded(delivery);
    } else {
      // The broker may apply a start at once, and a standby only just before it responds.
      assert.ok(!delivery.isChanging);
      Object.assign(delivery, { isOnStandby: false, isChanging: true });
      this.responses.push(() => {
        Object.assign(delivery, { isOnStandby: type === "standby", isChanging: false });
        this.slots.confirmed(delivery, delivery.hasLease, this.now);
      });
    }
  }

  check() {
    const asked = (workers) => workers.reduce((sum, { call }) => sum + (call?.max ?? 0), 0);
    for (const worker of this.workers) {
      const running = this.running.filter(({ task }) => task.worker === worker);
      assert.ok(running.length + asked([worker]) <= worker.concurrency);
    }
    if (this.children) return assert.ok(this.running.length + asked(this.workers) <= this.children);
    const leased = [...this.held].filter(({ hasLease }) => hasLease);
    const active = leased.filter(({ isRunning, isPaused, awaited }) => isRunning && !isPaused && !awaited);
    assert.ok(active.every(({ isOnStandby }) => !isOnStandby));
    // If a suspect can lose its attempt, no other task can, and none can arrive.
    const exposed = leased.filter(({ isOnStandby }) => !isOnStandby);
    if (exposed.some(({ task }) => task.isSuspect)) assert.deepEqual([exposed.length, asked(this.workers)], [1, 0]);
  }
}

test("every order of events keeps the limits, isolates suspects, and finishes all tasks", () => {
  for (const seed of range(600)) {
    assert.doesNotThrow(() => new Model(seed * 7919, seed % 3 ? 0 : 1 + (seed % 4)).run(), `seed ${seed}`);
  }
});

function withWorkers(names, isPooled) {
  const slots = new Slots();
  for (const name of names) {
    slots.add(name, { concurrency: 2, isPooled });
    slots.ready(name);
  }
  const plan = (now) =>
    slots
      .plan(now)
      .effects.map(({ type, worker, task, call }) => `${worker ?? task} ${call ? `max ${call.max}` : type}`);
  const answer = (name, hasMore, now) => {
    slots.answered(name, hasMore, now);
    slots.ready(name);
  };
  return { slots, plan, answer };
}

test("a waiting pull gives up its children for a worker that has tasks, but not at once", () => {
  const { slots, plan, answer } = withWorkers(["a", "b"], true);
  assert.deepEqual(plan(0), []);
  slots.setIdleChildren(2);
  assert.deepEqual(plan(0), ["a max 0", "b max 0"]);
  answer("a", true, 0);
  assert.deepEqual(plan(0), ["a max 2"]);
  answer("b", true, 1);
  assert.deepEqual(plan(1), []);
  assert.deepEqual(plan(KEEP_MS), ["a interrupt"]);
  answer("a", false, KEEP_MS);
  assert.deepEqual(plan(KEEP_MS), ["b max 2", "a max 0"]);
});

test("a suspect whose lease ends just before it runs leaves its child process to the next task", () => {
  const { slots, plan, answer } = withWorkers(["a"], true);
  slots.setIdleChildren(1);
  assert.deepEqual(plan(0), ["a max 1"]);
  slots.admit("a", "suspect", true);
  answer("a", false, 0);
  assert.deepEqual(plan(0), ["suspect start"]);
  slots.confirmed("suspect", true, 0);
  slots.leaseEnded("suspect", 0);
  const effects = plan(0);
  slots.handlerEnded("suspect");
  assert.deepEqual([...effects, ...plan(0)], ["suspect run", "a max 1"]);
});

test("attached consumers share the idle children, except one that a suspect has reserved", () => {
  const { slots } = withWorkers(["a", "b"], true);
  const capacities = () => [slots.capacity("a"), slots.capacity("b")];
  slots.setIdleChildren(1);
  assert.deepEqual(capacities(), [1, 1]);
  slots.admit("a", "suspect", true);
  assert.deepEqual(capacities(), [0, 0]);
  slots.setIdleChildren(2);
  assert.deepEqual(capacities(), [1, 1]);
  assert.equal(slots.admit("b", "plain", false), true);
  assert.deepEqual(capacities(), [0, 0]);
});

test("a suspect outwaits a handler that has lost its lease, and idle workers stay live meanwhile", () => {
  const { slots, plan, answer } = withWorkers(["a", "b"], false);
  assert.deepEqual(plan(0), ["a max 2", "b max 2"]);
  assert.deepEqual([slots.admit("a", "hung", false), slots.admit("a", "suspect", true)], [true, false]);
  answer("a", true, 0);
  assert.deepEqual(plan(0), ["b interrupt"]);
  answer("b", false, 0);
  slots.leaseEnded("hung", 0);
  assert.deepEqual(plan(ABANDONED_MS - 1), []);
  assert.deepEqual(plan(ABANDONED_MS), ["suspect start"]);
  slots.confirmed("suspect", true, ABANDONED_MS);
  assert.deepEqual(plan(KEEP_ALIVE_MS), ["suspect run", "b max 0"]);
});
