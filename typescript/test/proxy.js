// Servers in front of a test's broker.

import { once } from "node:events";
import { readFileSync } from "node:fs";
import http from "node:http";
import https from "node:https";
import { TLS_DIR } from "./support.js";

/** Starts a server, and returns its URL. With `tlsDir`, it uses the broker's certificate in that folder. */
export async function serve(t, tlsDir, handle) {
  const read = (name) => readFileSync(`${tlsDir}/${name}.pem`);
  const server = tlsDir ? https.createServer({ cert: read("cert"), key: read("key") }) : http.createServer();
  await once(server.on("request", handle).listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections());
  return `${tlsDir ? "https" : "http"}://127.0.0.1:${server.address().port}`;
}

/** After `swallow(meanwhile)`, the next response to a publish is dropped, `meanwhile` runs, and the connection is cut. */
export async function lossyProxy(t, broker) {
  const losses = [];
  const { request } = TLS_DIR ? https : http;
  const ca = TLS_DIR && readFileSync(`${TLS_DIR}/ca.pem`);
  const url = await serve(t, TLS_DIR, (incoming, outgoing) => {
    const { method, headers, url } = incoming;
    const forwarded = request(broker.url + url, { method, headers, ca, agent: false }, (response) => {
      const lose = response.statusCode === 200 && url.endsWith(":batch") && losses.shift();
      if (lose) response.resume().on("end", () => lose(outgoing));
      else response.pipe(outgoing.writeHead(response.statusCode, response.headers));
    });
    incoming.pipe(forwarded).on("error", () => outgoing.destroy());
  });
  return {
    url,
    async swallow(meanwhile) {
      const outgoing = await new Promise((resolve) => losses.push(resolve));
      await meanwhile?.();
      outgoing.destroy();
    },
  };
}
