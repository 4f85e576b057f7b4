// Parses one HTTP/1.1 response from the bytes of a connection. It does no I/O.

/** The limit on a response's head, and on each line of its chunked encoding. */
const HEAD_LEN_MAX = 64 << 10;
const STATUS_LINE = /^HTTP\/1\.([01]) ([1-9]\d\d)[ \r]/;
const BODILESS_STATUSES = [204, 304];

/** The part of `Headers` that the client uses. Names are in lower case. */
export class Head {
  readonly #text: string;
  readonly #lowerCase: string;

  /** Takes the status line and the header lines, each with its line break. */
  constructor(text: string) {
    this.#text = text;
    this.#lowerCase = text.toLowerCase();
  }

  get(name: string): string | null {
    const prefix = `\r\n${name}:`;
    let joined: string | null = null;
    for (let at = this.#lowerCase.indexOf(prefix); at >= 0; at = this.#lowerCase.indexOf(prefix, at + 1)) {
      const value = this.#text.slice(at + prefix.length, this.#text.indexOf("\r\n", at + 1)).trim();
      joined = joined === null ? value : `${joined}, ${value}`;
    }
    return joined;
  }

  keys(): string[] {
    return [...this.#lowerCase.matchAll(/\r\n([^:\r]+):/g)].map(([, name = ""]) => name);
  }
}

export interface Parsed {
  status: number;
  head: Head;
  text: string;
  /** Whether the connection may carry another request. */
  isReusable: boolean;
}

type Stage = "head" | "body" | "bodyUntilClose" | "chunkSize" | "chunk" | "chunkEnd" | "trailer" | "done";

export class ResponseParser {
  #stage: Stage = "head";
  /** The beginning of an incomplete head or line. */
  #partial: Buffer | undefined;
  #status = 0;
  #head = new Head("");
  #isReusable = false;
  /** The bytes that the body, or its current chunk, still lacks. */
  #missing = 0;
  readonly #parts: Buffer[] = [];

  /** Returns the response once it is complete. Keeps no reference to `received`. Throws if it is not HTTP. */
  push(received: Buffer): Parsed | undefined {
    const bytes = this.#partial ? Buffer.concat([this.#partial, received]) : received;
    this.#partial = undefined;
    let at = 0;
    while (this.#stage !== "done") {
      if (at === bytes.length) return undefined;
      if (this.#stage === "body" && !this.#parts.length && bytes.length - at === this.#missing)
        return this.#parsed(bytes.toString("utf8", at));
      const isData = this.#stage === "body" || this.#stage === "bodyUntilClose" || this.#stage === "chunk";
      at = isData ? this.#readData(bytes, at) : this.#readLines(bytes, at);
    }
    if (at < bytes.length) this.#isReusable = false;
    return this.#parsed(Buffer.concat(this.#parts).toString());
  }

  /** Returns the response if the end of the connection completes it. */
  end(): Parsed | undefined {
    return this.#stage === "bodyUntilClose" ? this.#parsed(Buffer.concat(this.#parts).toString()) : undefined;
  }

  #parsed(text: string): Parsed {
    return { status: this.#status, head: this.#head, text, isReusable: this.#isReusable };
  }

  #readData(bytes: Buffer, at: number): number {
    const end = Math.min(bytes.length, at + this.#missing);
    this.#parts.push(Buffer.from(bytes.subarray(at, end)));
    this.#missing -= end - at;
    if (!this.#missing) this.#stage = this.#stage === "chunk" ? "chunkEnd" : "done";
    return end;
  }

  /** Reads the head, or one line of the chunked encoding. */
  #readLines(bytes: Buffer, at: number): number {
    const terminator = this.#stage === "head" ? "\r\n\r\n" : "\r\n";
    const end = bytes.indexOf(terminator, at, "latin1");
    if (end < 0) {
      const isForeign = this.#stage === "head" && !"HTTP/1.".startsWith(bytes.toString("latin1", at, at + 7));
      if (isForeign || bytes.length - at > HEAD_LEN_MAX) throw malformed();
      this.#partial = Buffer.from(bytes.subarray(at));
      return bytes.length;
    }
    if (this.#stage === "head") this.#begin(bytes.toString("latin1", at, end + 2));
    else this.#continueChunks(bytes.toString("latin1", at, end));
    return end + terminator.length;
  }

  #begin(text: string): void {
    const [, minorVersion, status] = STATUS_LINE.exec(text) ?? [];
    if (!status) throw malformed();
    this.#status = Number(status);
    // An informational response precedes the final one.
    if (this.#status < 200) return;
    const head = new Head(text);
    this.#head = head;
    this.#isReusable = minorVersion === "1" && !/close/i.test(head.get("connection") ?? "");
    const length = head.get("content-length");
    if (BODILESS_STATUSES.includes(this.#status)) this.#stage = "done";
    else if (/chunked$/i.test(head.get("transfer-encoding") ?? "")) this.#stage = "chunkSize";
    else if (length === null) {
      this.#stage = "bodyUntilClose";
      this.#missing = Infinity;
      this.#isReusable = false;
    } else {
      if (!/^\d{1,15}$/.test(length)) throw malformed();
      this.#missing = Number(length);
      this.#stage = this.#missing ? "body" : "done";
    }
  }

  #continueChunks(line: string): void {
    if (this.#stage === "trailer") {
      if (!line) this.#stage = "done";
    } else if (this.#stage === "chunkEnd") {
      if (line) throw malformed();
      this.#stage = "chunkSize";
    } else {
      if (!/^[\da-f]{1,12}\s*(;|$)/i.test(line)) throw malformed();
      this.#missing = parseInt(line, 16);
      this.#stage = this.#missing ? "chunk" : "trailer";
    }
  }
}

function malformed(): Error {
  return new Error("the response is not valid HTTP/1.1");
}
