// Prepares a run of the tests over TLS. Its brokers derive one authority and one signing key from a shared secret.

import { randomUUID } from "node:crypto";
import { cpSync, mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { localBroker } from "danube-tasks/testing";

/** Returns the environment of the tests. */
export async function prepareTls() {
  const folder = join(import.meta.dirname, "tls");
  const config = join(folder, "broker.yaml");
  mkdirSync(folder);
  writeFileSync(config, `auth: { mode: auto-tls }\ncluster_secret: "${randomUUID()}"\n`);
  const broker = await localBroker("--config-file", config);
  cpSync(join(broker.dataDir, "tls"), folder, { recursive: true });
  await broker.close();
  return {
    TEST_TLS_DIR: folder,
    DANUBE_CA: join(folder, "ca.pem"),
    DANUBE_TOKEN: readFileSync(join(folder, "bootstrap_admin.token"), "utf8").trim(),
    NODE_OPTIONS: `${process.env.NODE_OPTIONS ?? ""} --import=${import.meta.resolve("./tls-fetch.js")}`,
  };
}
