// Copies the declarations into a CommonJS folder, after `tsc`. With `module: node16`, TypeScript refuses to `require`
// an ES module although Node.js can. The code is not copied, so `import` and `require` get the same classes.

import { copyFileSync, mkdirSync, readdirSync, writeFileSync } from "node:fs";

mkdirSync("dist/cjs", { recursive: true });
writeFileSync("dist/cjs/package.json", '{ "type": "commonjs" }\n');
for (const name of readdirSync("dist")) {
  if (name.endsWith(".d.ts")) copyFileSync(`dist/${name}`, `dist/cjs/${name}`);
}
