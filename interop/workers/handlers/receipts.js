// Notes the receipt of each task that this process pulls, so that `leases.py` can end its leases after its death.

import { appendFileSync } from "node:fs";
import { join } from "node:path";

const { fetch } = globalThis;
const file = join(process.env.RUN_DIRECTORY, `receipts-${process.pid}`);

globalThis.fetch = async (url, init) => {
  const response = await fetch(url, init);
  if (response.ok && String(url).includes(":pull")) {
    const { messages } = await response.clone().json();
    for (const { receipt } of messages) appendFileSync(file, `${receipt}\n`);
  }
  return response;
};
