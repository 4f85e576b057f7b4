import { run } from "danube-tasks";
import { stubborn } from "./shutdown.js";

await run(stubborn, { grace: "100ms" });
