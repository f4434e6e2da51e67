// The producers of KafkaJS. clients.py describes the input and the output.
"use strict";
const { createInterface } = require("node:readline");
const { Kafka } = require("kafkajs");

// The default logger would write to the output.
const logCreator = () => (entry) => console.error(JSON.stringify(entry.log));
const producers = {};

async function connect(clientId) {
  const producer = new Kafka({ brokers: process.argv[2].split(","), clientId, logCreator }).producer();
  await producer.connect();
  return producer;
}

createInterface({ input: process.stdin })
  .on("close", () => process.exit(0))
  .on("line", async (line) => {
    const [clientId, topic, id, padding] = line.split(" ");
    const producer = await (producers[clientId] ??= connect(clientId));
    producer.send({ topic, messages: [{ value: id + " ".repeat(padding) }] }).then(
      () => console.log(id, "ok"),
      (error) => console.log(id, error.message.split("\n")[0]),
    );
  });
