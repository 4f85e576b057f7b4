// A proxy in front of a test's broker that can lose a response.

import { once } from "node:events";
import { createServer, request } from "node:http";

/** After `swallow(meanwhile)`, the next response to a publish is dropped, `meanwhile` runs, and the connection is cut. */
export async function lossyProxy(t, broker) {
  const losses = [];
  const server = createServer((incoming, outgoing) => {
    const { method, headers, url } = incoming;
    const forwarded = request(broker.url + url, { method, headers, agent: false }, (response) => {
      const lose = response.statusCode === 200 && url.endsWith(":batch") && losses.shift();
      if (lose) response.resume().on("end", () => lose(outgoing));
      else response.pipe(outgoing.writeHead(response.statusCode, response.headers));
    });
    incoming.pipe(forwarded).on("error", () => outgoing.destroy());
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections());
  return {
    url: `http://127.0.0.1:${server.address().port}`,
    async swallow(meanwhile) {
      const outgoing = await new Promise((resolve) => losses.push(resolve));
      await meanwhile?.();
      outgoing.destroy();
    },
  };
}
