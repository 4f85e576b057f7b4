// Serves GET /STREAM as server-sent events, with a blocking XREAD on one Redis connection for each reader.
import { createServer } from "node:http";
import { connect } from "node:net";

const [port, redisPort] = process.argv.slice(2).map(Number);

/** Parses the RESP array or string at `cursor.at`. Returns undefined if it is incomplete. */
function parse(text, cursor) {
  const end = text.indexOf("\r\n", cursor.at);
  if (end < 0) return undefined;
  const isArray = text[cursor.at] === "*";
  const length = Number(text.slice(cursor.at + 1, end));
  cursor.at = end + 2;
  if (!isArray) {
    cursor.at += length + 2;
    return cursor.at <= text.length ? text.slice(end + 2, cursor.at - 2) : undefined;
  }
  const items = [];
  while (items.length < length) {
    const item = parse(text, cursor);
    if (item === undefined) return undefined;
    items.push(item);
  }
  return items;
}

createServer((request, response) => {
  const redis = connect({ host: "127.0.0.1", port: redisPort, noDelay: true }).setEncoding("latin1");
  const readAfter = (id) => redis.write(`XREAD BLOCK 0 STREAMS ${request.url.slice(1)} ${id}\r\n`);
  let received = "";
  redis.on("data", (data) => {
    received += data;
    const reply = parse(received, { at: 0 });
    if (reply === undefined) return;
    received = "";
    const [[, entries]] = reply;
    response.write(entries.map(([id, [, chunks]]) => `id: ${id}\ndata: ${chunks}\n\n`).join(""));
    readAfter(entries.at(-1)[0]);
  });
  redis.on("error", () => response.destroy());
  response.on("close", () => redis.destroy());
  response.writeHead(200, { "content-type": "text/event-stream" }).flushHeaders();
  readAfter("0");
}).listen({ host: "127.0.0.1", port, backlog: 4096 });
