/** The manual's books, pages and links. All paths are relative to the root of the repository. */

import { posix } from "node:path";
import { unescape } from "node:querystring";
import { type Link, type Page, parsePage } from "./page.ts";

export const HOME = "README.md";
/** The files that the site serves unchanged: pictures, the OpenAPI document and the manifest schema. */
const ASSET = /^docs\/(images\/.+|[^/]+\.json)$/;
const EXTERNAL = /^([a-z][a-z\d+.-]*:|\/\/)/i;

export interface Book {
  index: string;
  /** The second-level headings of the index, with the pages that are linked below each. */
  sections: Map<string, { label: string; path: string }[]>;
  pages: Set<string>;
}

export interface Target {
  /** A `source` is a file or directory that is in the repository, but not on the site. */
  kind: "page" | "asset" | "source" | "missing" | "external";
  path: string;
  /** The fragment with its `#`, or an empty string. */
  hash: string;
}

/** Returns the name under which VitePress gets a page. A README becomes the index of its directory. */
export function routeOf(path: string): string {
  return path.replace(/(^|\/)README\.md$/, "$1index.md");
}

export function pathOf(route: string): string {
  return route.replace(/(^|\/)index\.md$/, "$1README.md");
}

export class Manual {
  readonly users: Book;
  readonly contributors: Book;
  readonly pages = new Set([HOME]);
  readonly assets: string[];
  readonly read: (path: string) => string;
  readonly #files: string[];
  readonly #parsed = new Map<string, Page>();

  constructor(files: string[], read: (path: string) => string) {
    this.#files = files;
    this.read = read;
    this.assets = files.filter((path) => ASSET.test(path));
    this.users = this.#addBook("docs/README.md");
    this.contributors = this.#addBook("docs/design/README.md");
  }

  #addBook(index: string): Book {
    const book: Book = { index, sections: new Map(), pages: new Set([index]) };
    this.pages.add(index);
    for (const { href, text, section } of this.page(index).links) {
      const { kind, path } = this.resolve(index, href);
      // A file that has been added is a `page`, so only its first link counts.
      if (section === undefined || kind !== "source" || !path.endsWith(".md")) continue;
      const label = text.charAt(0).toUpperCase() + text.slice(1);
      book.sections.set(section, [...(book.sections.get(section) ?? []), { label, path }]);
      book.pages.add(path);
      this.pages.add(path);
    }
    return book;
  }

  page(path: string): Page {
    const page = this.#parsed.get(path) ?? parsePage(this.read(path));
    this.#parsed.set(path, page);
    return page;
  }

  /** Finds the target of a link on the page `from`. */
  resolve(from: string, href: string): Target {
    if (EXTERNAL.test(href)) return { kind: "external", path: href, hash: "" };
    const [file, fragment] = href.split("#").map((part) => unescape(part));
    const directory = href.startsWith("/") ? "." : posix.dirname(from);
    const path = file ? posix.join(directory, file).replace(/\/$/, "") : from;
    return { kind: this.#kindOf(path), path, hash: fragment ? `#${fragment}` : "" };
  }

  #kindOf(path: string): Target["kind"] {
    if (this.pages.has(path)) return "page";
    if (this.assets.includes(path)) return "asset";
    return this.#files.some((file) => file === path || file.startsWith(`${path}/`)) ? "source" : "missing";
  }

  /** Describes every broken link, anchor and image, and every page that the navigation would lack. */
  problems(): string[] {
    const unlisted = this.#files.filter((path) => /^docs\/.*\.md$/.test(path) && !this.pages.has(path));
    const problems = unlisted.map(
      (path) => `${path}: no section of ${this.users.index} or ${this.contributors.index} lists this page`,
    );
    for (const path of [...this.pages, ...unlisted]) {
      for (const link of this.page(path).links) {
        const problem = this.#problemOf(path, link);
        if (problem) problems.push(`${path}:${link.line}: ${link.href}: ${problem}`);
      }
    }
    return problems;
  }

  #problemOf(from: string, link: Link): string | undefined {
    const { kind, path, hash } = this.resolve(from, link.href);
    if (kind === "missing") return "no such file";
    if (link.isImage && kind !== "asset") return "an image must be in docs/images";
    if (hash && path.endsWith(".md") && !this.page(path).anchors.has(hash.slice(1))) return "no such heading";
    return undefined;
  }
}
