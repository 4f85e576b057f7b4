// The scenarios of test_javascript.py. The SDK itself verifies the checksum of each body.
const assert = require("node:assert/strict");
const { once } = require("node:events");
const { SQS, QueueDoesNotExist, QueueNameExists, ReceiptHandleIsInvalid } = require("@aws-sdk/client-sqs");
const { Consumer } = require("sqs-consumer");

const { scenario, endpoint, queue: QueueName, tokens } = JSON.parse(process.env.SQS_TEST);
assert.match(endpoint, /^https?:\/\/127\./);

function connect(sessionToken) {
  const credentials = { accessKeyId: "dummy", secretAccessKey: "dummy", sessionToken };
  return new SQS({ endpoint, region: "eu-west-1", credentials });
}

async function sdk() {
  const sqs = connect(tokens.admin);
  await assert.rejects(sqs.getQueueUrl({ QueueName }), QueueDoesNotExist);
  const { QueueUrl } = await sqs.createQueue({ QueueName, Attributes: { VisibilityTimeout: "600" } });
  await assert.rejects(sqs.createQueue({ QueueName, Attributes: { DelaySeconds: "1" } }), QueueNameExists);
  const MessageAttributes = { blob: { DataType: "Binary", BinaryValue: Uint8Array.of(0, 255) } };
  const sent = await sqs.sendMessage({ QueueUrl, MessageBody: "ü 🐟", MessageAttributes });
  const { Messages } = await sqs.receiveMessage({ QueueUrl, WaitTimeSeconds: 20, MessageAttributeNames: ["All"] });
  assert.deepEqual(Messages.map((message) => [message.MessageId, message.Body]), [[sent.MessageId, "ü 🐟"]]);
  assert.deepEqual([...Messages[0].MessageAttributes.blob.BinaryValue], [0, 255]);
  await assert.rejects(sqs.deleteMessage({ QueueUrl, ReceiptHandle: "x" }), ReceiptHandleIsInvalid);
  await sqs.deleteMessageBatch({ QueueUrl, Entries: [{ Id: "a", ReceiptHandle: Messages[0].ReceiptHandle }] });
}

async function consumer() {
  const producer = connect(tokens.producer);
  const { QueueUrl } = await producer.getQueueUrl({ QueueName });
  const Entries = ["quick", "slow", "failing"].map((name) => ({ Id: name, MessageBody: name }));
  await producer.sendMessageBatch({ QueueUrl, Entries });

  const sqs = connect(tokens.consumer);
  const extensions = new EventTarget();
  sqs.middlewareStack.add((next) => async (request) => {
    const response = await next(request);
    if (request.input.VisibilityTimeout > 0) extensions.dispatchEvent(new Event(request.input.ReceiptHandle ?? ""));
    return response;
  });
  const worker = Consumer.create({
    sqs,
    queueUrl: QueueUrl,
    batchSize: 10,
    visibilityTimeout: 600,
    heartbeatInterval: 1,
    terminateVisibilityTimeout: true,
    messageSystemAttributeNames: ["ApproximateReceiveCount"],
    async handleMessage(message) {
      if (message.Body === "slow") await once(extensions, message.ReceiptHandle);
      if (message.Body === "failing" && message.Attributes.ApproximateReceiveCount === "1") throw new Error("first attempt");
      return message;
    },
  });
  const processed = [];
  await new Promise((resolve, reject) => {
    // A heartbeat can race with the delete of its message.
    worker.on("error", (error) => error.code === "MessageNotInflight" || reject(error));
    worker.on("message_processed", (message) => {
      if (processed.push(`${message.Body} ${message.Attributes.ApproximateReceiveCount}`) === 3) resolve();
    });
    worker.start();
  });
  worker.stop({ abort: true });
  assert.deepEqual(processed.sort(), ["failing 2", "quick 1", "slow 1"]);
}

({ sdk, consumer })[scenario]().then(() => console.log("passed"));
