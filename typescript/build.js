// Copies the declarations into a CommonJS folder, after `tsc`. With `module: node16`, TypeScript refuses to `require`
// an ES module although Node.js can. The code is not copied, so `import` and `require` get the same classes.

import { cpSync, readdirSync, rmSync, writeFileSync } from "node:fs";

rmSync("dist/cjs", { recursive: true, force: true });
for (const name of readdirSync("dist", { recursive: true })) {
  if (name.endsWith(".d.ts")) cpSync(`dist/${name}`, `dist/cjs/${name}`);
}
writeFileSync("dist/cjs/package.json", '{ "type": "commonjs" }\n');
