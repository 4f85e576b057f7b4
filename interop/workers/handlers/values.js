// Sends generated values to another worker by every route, and reports what arrives. The attribute `do` names the action.

import { setTimeout as sleep } from "node:timers/promises";
import { worker } from "danube-tasks";
import { TestContext } from "danube-tasks/testing";
import { QUEUE, record } from "./observed.js";
import { Case, describe } from "./values_generated.js";

const PATIENCE_S = 90;

const does = (action) => ({ attributes: { do: action } });
const asks = (action) => ({ ...does(action), timeout: PATIENCE_S });
const expected = ({ isRefused, arrival }) => (isRefused ? "refused" : describe(arrival));

async function orRefused(send) {
  try {
    return await send();
  } catch (error) {
    if (/TypeError|ValueError/.test(`${error} ${error.type}`)) return "refused";
    throw error;
  }
}

async function outcomes(routes) {
  const all = Object.entries(routes).map(async ([name, send]) => [name, await orRefused(send)]);
  return Object.fromEntries(await Promise.all(all));
}

const actions = {
  async exchange({ client, data: { seed, peer } }) {
    const generated = new Case(seed);
    const { value } = generated;
    const result = async (sending) => client.result(await sending);
    const sent = {
      submit: () => result(client.submit(peer, value, does("show"))),
      publish: () => result(client.publish(peer, value, does("show"))),
      request: () => client.request(peer, value, asks("show")),
      async answer() {
        const task = await client.submit(peer, null, does("ask"));
        while ((await client.get(task)).state !== "parked") await sleep(20);
        await client.resume(task, value);
        return client.result(task);
      },
      "test context": () => describe(new TestContext(value, { bigints: true }).data),
    };
    const received = {
      result: async () => describe(await result(client.submit(peer, seed, does("make")))),
      reply: async () => describe(await client.request(peer, seed, asks("make"))),
    };
    return [
      { expected: expected(generated), seen: await outcomes(sent) },
      { expected: await result(client.submit(peer, seed, does("expect"))), seen: await outcomes(received) },
    ];
  },

  async keep(ctx) {
    const generated = new Case(ctx.data);
    const report = (seen) => [{ expected: expected(generated), seen }];
    if (ctx.resumed) return report({ "next attempt": describe(ctx.checkpoint), default: describe(ctx.answer) });
    const save = (context) => async () => {
      await context.progress(undefined, { checkpoint: generated.value });
      return describe(context.checkpoint);
    };
    const park = () => ctx.park("wait", { timeout: "1ms", default: generated.value });
    const seen = await outcomes({ "same attempt": save(ctx), "test context": save(new TestContext(null, { bigints: true })) });
    if (generated.isRefused) return report({ ...seen, default: await orRefused(park) });
    const isSame = (found) => JSON.stringify(found) === JSON.stringify(expected(generated));
    return Object.values(seen).every(isSame) ? park() : report(seen);
  },

  echo: (ctx) => ctx.data,
  show: (ctx) => describe(ctx.data),
  note: (ctx) => record("scheduled", ctx, { seen: describe(ctx.data) }),
  ask: (ctx) => (ctx.resumed ? describe(ctx.answer) : ctx.park("what?")),
  make: (ctx) => new Case(ctx.data).value,
  expect: (ctx) => expected(new Case(ctx.data)),

  nest({ client, data: { depth, peer } }) {
    let value = [];
    for (let level = 1; level < depth; level++) value = [value];
    return orRefused(() => client.request(peer, value, asks("measure")));
  },

  measure(ctx) {
    let depth = 0;
    for (let value = ctx.data; value; value = value[0]) depth++;
    return depth;
  },
};

export const act = worker(QUEUE, { concurrency: 128, retries: 0 }, (ctx) => actions[ctx.attributes.do](ctx));
