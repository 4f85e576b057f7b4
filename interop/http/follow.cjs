// Prints what an EventSource receives from the URL in the first argument, one JSON value a line.
const { EventSource } = require("eventsource");

const source = new EventSource(process.argv[2]);
source.addEventListener("position", (event) => console.log(event.data));
source.onmessage = (event) => console.log(JSON.stringify([event.lastEventId, JSON.parse(event.data).text]));
// Ends a test that waits for a lost event.
setTimeout(() => process.exit(1), 180_000);
