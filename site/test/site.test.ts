import assert from "node:assert/strict";
import { test } from "node:test";
import { createMarkdownRenderer, disposeMdItInstance } from "vitepress";
import { llmsIndex, publishedMarkdown } from "../src/llms.ts";
import { Manual } from "../src/manual.ts";
import { markdownOptions } from "../src/markdown.ts";

const SOURCE = new URL("https://example.com/tree/");

function manualWith(guide: string, more: Record<string, string> = {}): Manual {
  const files: Record<string, string> = {
    "README.md": "# Danube\n\nA broker.",
    "docs/README.md": "# Manual\n[design](design/README.md)\n## Start\n[guide](guide.md), [again](guide.md)",
    "docs/design/README.md": "# Design\n## Storage\n[log](log.md), [guide](../guide.md)",
    "docs/design/log.md": "# Log\n## 0.3: `a_b`\n## Same\n## Same",
    "docs/guide.md": guide,
    "docs/images/a.png": "",
    "src/main.rs": "",
    ...more,
  };
  return new Manual(Object.keys(files), (path) => files[path] ?? assert.fail(path));
}

async function render(guide: string, sourceUrl?: URL): Promise<string> {
  disposeMdItInstance();
  const options = { ...markdownOptions(manualWith(guide), sourceUrl), highlight: () => "" };
  const md = await createMarkdownRenderer(".", options, "/base/");
  return md.render(guide, { relativePath: "docs/guide.md" });
}

await test("a page belongs to the first section that lists it", () => {
  const { users, contributors } = manualWith("");
  assert.deepEqual([...users.sections], [["Start", [{ label: "Guide", path: "docs/guide.md" }]]]);
  assert.deepEqual([...contributors.pages], ["docs/design/README.md", "docs/design/log.md"]);
});

await test("valid links are accepted, and code and comments are ignored", () => {
  const links = "[a](design/log.md#03-a_b) [b](design/log.md#same-1) [c](../src/) ![d](images/a.png)";
  assert.deepEqual(manualWith(`${links} \`[e](gone)\` <!-- [f](gone) -->`).problems(), []);
});

await test("all problems are listed", () => {
  const links = ["[a](../src/gone.rs)", "[b](#gone)", "![c](images/b.png)", "![d](https://example.com/a.png)"];
  assert.deepEqual(manualWith(links.join("\n\n"), { "docs/new.md": "" }).problems(), [
    "docs/new.md: no section of docs/README.md or docs/design/README.md lists this page",
    "docs/guide.md:1: ../src/gone.rs: no such file",
    "docs/guide.md:3: #gone: no such heading",
    "docs/guide.md:5: images/b.png: no such file",
    "docs/guide.md:7: https://example.com/a.png: an image must be in docs/images",
  ]);
});

await test("links lead below the base path, or to the repository if it is known", async () => {
  assert.match(await render("[a](README.md#start)"), /href="\/base\/docs\/#start"/);
  assert.match(await render("[a](../src)", SOURCE), /href="https:\/\/example.com\/tree\/src"/);
  assert.match(await render("[a](../src)"), /<span title="src in the repository">a<\/span>/);
});

await test("text is not taken for markup, and headings have GitHub's anchors", async () => {
  assert.equal(await render("<T> {{ a }}<!-- b --> {c}"), "<div v-pre><p>&lt;T&gt; {{ a }} {c}</p>\n</div>");
  assert.match(await render("## 0.3: `a_b`"), /id="03-a_b"/);
});

await test("only adjacent blocks become tabs", async () => {
  const blocks = ["```python example terminal=1\n```", "```ts file=a.ts\n```"];
  assert.match(await render(blocks.join("\n\n")), /example-tabs.*language-python .*language-ts /s);
  assert.doesNotMatch(await render(blocks.join("\n\nText\n\n")), /example-tabs/);
});

await test("llms.txt links to the pages as Markdown", () => {
  const manual = manualWith("# Guide\n[a](../src)");
  const index = llmsIndex(manual, new URL("https://example.com/base/"));
  assert.ok(index.includes("## Start\n\n- [Guide](https://example.com/base/docs/guide.md)\n"), index);
  assert.equal(publishedMarkdown(manual, "docs/guide.md", SOURCE), "# Guide\n[a](https://example.com/tree/src)");
});
