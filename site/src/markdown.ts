/** Makes VitePress render pages that are written for GitHub. */

import { slug } from "github-slugger";
import type { MarkdownEnv, MarkdownOptions, MarkdownRenderer } from "vitepress";
import { type Manual, pathOf, routeOf } from "./manual.ts";
import { endOfLink, skipComment } from "./page.ts";

// VitePress has its own copy of markdown-it, with its own types.
type StateCore = InstanceType<MarkdownRenderer["core"]["State"]>;
type Token = StateCore["tokens"][number];

const TABS_START = `<div class="example-tabs">
<div class="choices" role="group" aria-label="Language of the examples">
<button type="button" value="python">Python</button>
<button type="button" value="ts">TypeScript</button>
</div>`;

function html(state: StateCore, content: string): Token {
  return Object.assign(new state.Token("html_block", "", 0), { content });
}

/** Keeps only the language of each code block. The rest of its info string is for the tests. */
function trimInfoStrings(state: StateCore): void {
  for (const token of state.tokens) {
    if (token.type === "fence") token.info = token.info.trim().replace(/[\s,].*/, "");
  }
}

/** Makes tabs of a Python block and a TypeScript block that directly follows it. */
function addTabs(state: StateCore): void {
  const { tokens } = state;
  const isCode = (index: number, language: string) =>
    tokens[index]?.type === "fence" && tokens[index].info === language;
  const startsPair = (index: number) => isCode(index, "python") && isCode(index + 1, "ts");
  state.tokens = tokens.flatMap((token, index) => {
    if (startsPair(index)) return [html(state, TABS_START), token];
    return startsPair(index - 1) ? [token, html(state, "</div>")] : [token];
  });
}

/** Keeps Vue from evaluating `{{ … }}` in the text. */
function disableTemplates(state: StateCore): void {
  if (!state.inlineMode) state.tokens = [html(state, "<div v-pre>"), ...state.tokens, html(state, "</div>")];
}

function rewriteLinks(state: StateCore, manual: Manual, sourceUrl?: URL): void {
  const tokens = state.tokens.flatMap((block) => block.children ?? []);
  for (const [index, token] of tokens.entries()) {
    const attribute = token.type === "image" ? "src" : "href";
    const href = token.attrGet(attribute);
    if (href === null || href.startsWith("#")) continue;
    const { kind, path, hash } = manual.resolve(pathOf((state.env as MarkdownEnv).relativePath), href);
    if (kind === "external") continue;
    if (kind !== "source") {
      // VitePress adds the base path.
      token.attrSet(attribute, `/${routeOf(path)}${hash}`);
    } else if (sourceUrl) {
      token.attrSet(attribute, `${sourceUrl.href}${path}${hash}`);
    } else {
      for (const part of tokens.slice(index, endOfLink(tokens, index) + 1)) {
        if (part.tag === "a") part.tag = "span";
      }
      token.attrs = [["title", `${path} in the repository`]];
    }
  }
}

export function markdownOptions(manual: Manual, sourceUrl?: URL): MarkdownOptions {
  return {
    // `<T>` and `{name}` are text.
    html: false,
    attrs: { disable: true },
    anchor: { slugify: slug },
    config(md) {
      md.disable("emoji");
      md.inline.ruler.push("comment", skipComment);
      md.core.ruler.push("info-strings", trimInfoStrings);
      md.core.ruler.push("tabs", addTabs);
      md.core.ruler.push("links", (state) => rewriteLinks(state, manual, sourceUrl));
      md.core.ruler.push("templates", disableTemplates);
    },
  };
}
