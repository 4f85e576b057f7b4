// The guides to events, followed from top to bottom with their TypeScript code.

import assert from "node:assert/strict";
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { join, resolve } from "node:path";
import { test } from "node:test";
import { CLI, launch, localBroker } from "./support.js";

function blocksOf(page) {
  const text = readFileSync(join(process.env.PACKAGE_SOURCE, "../docs", `${page}.md`), "utf8");
  return [...text.matchAll(/^```(\w+)(.*?)\n(.*?)^```$/gms)].map(([, language, options, code]) => ({
    language,
    code,
    file: options.match(/file=(\S+)\.ts/)?.[1],
    terminal: options.match(/terminal=(\d)/)?.[1] ?? "1",
    until: options.match(/until="(.*?)"/)?.[1],
  }));
}

/** Compiles the TypeScript blocks strictly, and returns the name of each one's program. */
async function compile(t, folder, blocks) {
  const programs = new Map(blocks.map((block, index) => [block, block.file ?? `example${index}`]));
  for (const [{ code }, name] of programs) writeFileSync(join(folder, `${name}.ts`), code);
  // The types of the oldest supported Node.js lack this module.
  writeFileSync(join(folder, "sqlite.d.ts"), 'declare module "node:sqlite";\n');
  const flags = "--strict --module nodenext --target es2022 --types node --skipDefaultLibCheck".split(" ");
  flags.push("--typeRoots", join(process.env.PACKAGE_SOURCE, "node_modules/@types"));
  const files = [...programs.values(), "sqlite.d"].map((name) => join(folder, `${name}.ts`));
  const tsc = launch(t, [join(process.env.PACKAGE_SOURCE, "node_modules/typescript/bin/tsc"), ...flags, ...files]);
  assert.deepEqual(await tsc.ended, { code: 0, output: "" });
  return programs;
}

for (const page of ["event-bus", "audit-log"]) {
  test(`the guide ${page}.md prints what it shows`, async (t) => {
    const broker = await localBroker();
    t.after(() => broker.close());
    mkdirSync(page, { recursive: true });
    const blocks = blocksOf(page);
    const typescript = blocks.filter(({ language }) => language === "ts");
    const programs = await compile(t, page, typescript);
    // Some versions of Node.js warn that `node:sqlite` is experimental.
    const NODE_OPTIONS = `${process.env.NODE_OPTIONS ?? ""} --disable-warning=ExperimentalWarning`;
    const env = { DANUBE_HTTP_ADDR: broker.url, DANUBE_ADMIN_ENDPOINT: broker.grpcUrl, NODE_OPTIONS };
    const shell = (script) => launch(t, ["-ec", `cd ${page}\n${script}`], { program: "bash", env });
    const terminals = new Map();

    for (const block of blocks) {
      const { language, code, file, terminal, until } = block;
      if (language === "text") {
        for (const line of code.trim().split("\n")) await terminals.get(terminal).prints(line);
      } else if (language === "ts" && !file) {
        assert.deepEqual(await shell(`"${process.execPath}" ${programs.get(block)}.js`).ended, { code: 0, output: "" });
      } else if (language === "sh") {
        const script = code
          .replace(/^danube-tasks worker (\w+)\.py/, `"${process.execPath}" "${resolve(CLI)}" worker $1.js`)
          .replaceAll(/^danube /gm, '"$DANUBE_BIN" ');
        const started = shell(until ? `exec ${script}` : script);
        terminals.set(terminal, started);
        if (until) {
          await started.prints(until);
        } else {
          const { code: exitCode, output } = await started.ended;
          assert.equal(exitCode, 0, output);
        }
      }
    }
  });
}
