// Runs the reference server of Durable Streams on files. Arguments: the package's folder, a data folder and a port.
import { pathToFileURL } from "node:url";

const [folder, dataDir, port] = process.argv.slice(2);
const { DurableStreamTestServer, FileBackedStreamStore } = await import(pathToFileURL(`${folder}/dist/index.js`));
const server = new DurableStreamTestServer({ host: "127.0.0.1", port: Number(port), compression: false });
// With the option `dataDir`, it would keep only 100 files open.
server.store = new FileBackedStreamStore({ dataDir, maxFileHandles: 4096 });
await server.start();
