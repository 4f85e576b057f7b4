// The thread that kills a child process and its group when the supervisor has died, even while a handler spins.

import { workerData } from "node:worker_threads";
import { hasEnded, killGroup, type Launcher } from "./launch.js";

const CHECK_MS = 500;

setInterval(() => {
  if (hasEnded(workerData as Launcher)) killGroup(process.pid);
}, CHECK_MS);
