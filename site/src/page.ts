/** Finds the headings and links of a Markdown page. */

import Slugger from "github-slugger";
import MarkdownIt, { type Token } from "markdown-it";

export interface Link {
  href: string;
  text: string;
  isImage: boolean;
  /** The first line of the paragraph or table row that has the link. */
  line: number;
  /** The second-level heading above the link. */
  section: string | undefined;
}

export interface Page {
  title: string;
  firstParagraph: string;
  /** The ids that GitHub gives to the headings. */
  anchors: Set<string>;
  links: Link[];
}

/** An inline rule that drops an HTML comment. A parser with HTML turned off would show it as text. */
export function skipComment(state: { src: string; pos: number }): boolean {
  const end = state.src.startsWith("<!--", state.pos) ? state.src.indexOf("-->", state.pos) : -1;
  if (end < 0) return false;
  state.pos = end + "-->".length;
  return true;
}

const parser = new MarkdownIt();
parser.inline.ruler.push("comment", skipComment);

function plainText(tokens: Token[]): string {
  return tokens.map((token) => (token.type === "softbreak" ? " " : token.content)).join("");
}

/** Returns the index of the token that closes the link which starts at `start`. */
export function endOfLink(tokens: { type: string }[], start: number): number {
  return tokens.findIndex((token, index) => index > start && token.type === "link_close");
}

export function parsePage(markdown: string): Page {
  const page: Page = { title: "", firstParagraph: "", anchors: new Set(), links: [] };
  const slugger = new Slugger();
  const blocks = parser.parse(markdown, {});
  let section: string | undefined;
  let line = 1;
  for (const [index, { map, children }] of blocks.entries()) {
    if (map) line = map[0] + 1;
    if (!children) continue;
    const parent = blocks[index - 1];
    if (parent?.type === "heading_open") {
      const heading = plainText(children);
      page.anchors.add(slugger.slug(heading));
      page.title ||= heading;
      if (parent.tag === "h2") section = heading;
    } else if (parent?.type === "paragraph_open") {
      page.firstParagraph ||= plainText(children);
    }
    for (const [start, token] of children.entries()) {
      const href = token.attrGet("href") ?? token.attrGet("src");
      if (href === null) continue;
      const isImage = token.type === "image";
      const text = isImage ? token.content : plainText(children.slice(start, endOfLink(children, start)));
      page.links.push({ href, text, isImage, line, section });
    }
  }
  return page;
}
