// The package's own HTTP client, against servers that frame their responses in every way that a proxy may.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:net";
import { test } from "node:test";
import { Client } from "danube-tasks";
import { ResponseParser } from "./node_modules/danube-tasks/dist/transport/response-parser.js";
import { launch, TLS_DIR, until } from "./support.js";

const WITHOUT_TLS = { skip: !!TLS_DIR && "a run over TLS replaces `fetch`" };
const BODY = '{"subscriptions":["é"]}';
const LENGTH = Buffer.byteLength(BODY);
const SIZED = `HTTP/1.1 200 OK\r\nContent-Length: ${LENGTH}\r\n\r\n${BODY}`;
const CHUNKS = `1;note\r\n{\r\n${(LENGTH - 1).toString(16)}\r\n${BODY.slice(1)}\r\n0\r\nTrailer: 1\r\n\r\n`;
/** Each response, and whether its connection can be used again. */
const FRAMINGS = [
  [SIZED, true],
  [`HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n${SIZED}`, true],
  [`HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n${CHUNKS}`, true],
  [SIZED.replace("OK", "OK\r\nConnection: Close"), false],
  [SIZED.replace("1.1", "1.0"), false],
  [`HTTP/1.1 200\r\n\r\n${BODY}`, false],
];

/** Calls `respond` for each request, and returns a client of that server. */
async function clientOf(t, respond) {
  const sockets = [];
  const server = createServer((socket) => {
    sockets.push(socket);
    socket.on("data", (bytes) => bytes.toString().endsWith("}") && respond(socket, bytes.toString()));
    socket.on("error", () => undefined);
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  const url = `http://127.0.0.1:${server.address().port}`;
  const client = new Client(`${url}/prefix`, { timeout: 60 });
  t.after(async () => {
    await client.close();
    for (const socket of sockets) socket.destroy();
    server.close();
  });
  return { client, sockets, url };
}

test("a response is parsed wherever its bytes are split", () => {
  for (const [response, isReusable] of FRAMINGS) {
    const bytes = Buffer.from(response);
    for (let size = 1; size <= bytes.length; size++) {
      const parser = new ResponseParser();
      let parsed;
      for (let at = 0; at < bytes.length; at += size) {
        assert.equal(parsed, undefined);
        const piece = Buffer.from(bytes.subarray(at, at + size));
        parsed = parser.push(piece);
        piece.fill(0);
      }
      parsed ??= parser.end();
      assert.deepEqual([parsed.status, parsed.text, parsed.isReusable], [200, BODY, isReusable], response);
    }
  }
});

test("what is not a whole HTTP response is not taken for one", () => {
  const parse = (text) => new ResponseParser().push(Buffer.from(text));
  const chunked = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";
  const twoLengths = SIZED.replace("OK", "OK\r\nContent-Length: 1");
  const endless = `HTTP/1.1 200 OK\r\n${"x".repeat(70_000)}`;
  for (const text of ["\0\0\x12\x04", twoLengths, endless, `${chunked}z\r\n`, `${chunked}1\r\nab\r\n`])
    assert.throws(() => parse(text), /not valid HTTP/);
  const cut = new ResponseParser();
  assert.deepEqual([cut.push(Buffer.from(SIZED.slice(0, -1))), cut.end()], [undefined, undefined]);
  assert.equal(parse(`${SIZED}extra`).isReusable, false);
});

test("a connection is used again only if its response allows that", WITHOUT_TLS, async (t) => {
  const shortLived = [SIZED.replace("OK", "OK\r\nKeep-Alive: timeout=1"), false];
  for (const [response, isReusable] of [...FRAMINGS, shortLived]) {
    const requests = [];
    const { client, sockets } = await clientOf(t, (socket, request) => {
      requests.push(request);
      socket[response.includes("200\r\n") ? "end" : "write"](response);
    });
    // Idle connections expire by this clock.
    const clock = t.mock.method(performance, "now", () => 0);
    for (let count = 0; count < 2; count++) await client.resume("jobs@0");
    clock.mock.restore();
    assert.match(requests[0], /^POST \/prefix\/v1\/\S+ HTTP\/1.1\r\nhost: 127.0.0.1:\d+\r\n/);
    assert.deepEqual([requests.length, sockets.length], [2, isReusable ? 1 : 2], response);
  }
});

test("a response that is cut off is retried, and closing the client ends its connections", WITHOUT_TLS, async (t) => {
  let cuts = 1;
  const { client, sockets } = await clientOf(t, (socket) =>
    cuts-- > 0 ? socket.end(SIZED.slice(0, -3)) : socket.write(SIZED),
  );
  await client.resume("jobs@0");
  await client.close();
  await until(() => sockets.length === 2 && sockets.every(({ destroyed }) => destroyed));
});

test("requests go through `fetch` if the application has customised it", async (t) => {
  const agents = [];
  const { url } = await clientOf(t, (socket, request) => {
    agents.push(request.includes("sec-fetch-mode") ? "fetch" : "own");
    socket.write(SIZED);
  });
  const program = `import { subscribe, unsubscribe } from "node:diagnostics_channel";
    import { Client } from "danube-tasks";
    const call = () => new Client(process.argv[1]).resume("jobs@0");
    await call();
    const plain = fetch;
    globalThis.fetch = (url, init) => plain(url, init);
    await call();
    globalThis.fetch = plain;
    await call();
    const observe = () => undefined;
    subscribe("undici:request:create", observe);
    await call();
    unsubscribe("undici:request:create", observe);
    await call();
    const keys = Object.getOwnPropertySymbols(globalThis).filter((key) => key.description.includes("globalDispatcher"));
    const Agent = globalThis[keys[0]].constructor;
    for (const key of keys) globalThis[key] = new Agent().compose((next) => (call, handler) => next(call, handler));
    await call();
    for (const key of keys) globalThis[key] = new Agent({ connections: 1 });
    await call();`;
  const { code, output } = await launch(t, ["--input-type=module", "-e", program, url], { env: { NODE_OPTIONS: "" } })
    .ended;
  assert.deepEqual([code, agents], [0, ["own", "fetch", "own", "fetch", "own", "fetch", "fetch"]], output);
});
