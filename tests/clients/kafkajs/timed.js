// A producer for benches/sustained, where timed_clients.py describes its records and its output.
//
//   node timed.js BOOTSTRAP TOPIC RECORDS_PER_SECOND SECONDS
"use strict";
const { setTimeout: sleep } = require("node:timers/promises");
const { Kafka, logLevel } = require("kafkajs");

const now = () => Math.round((performance.timeOrigin + performance.now()) * 1000);

async function main(bootstrap, topic, rate, seconds) {
  const producer = new Kafka({ brokers: bootstrap.split(","), clientId: topic, logLevel: logLevel.NOTHING }).producer();
  await producer.connect();
  const samples = [];
  // KafkaJS does not batch by itself. Each call has the records of 5 ms, which is the `linger.ms` of other clients.
  for (let start = now(), count = 0; now() - start < seconds * 1e6; await sleep(5)) {
    const [sent, value, messages] = [now(), Buffer.alloc(1000), []];
    value.writeBigInt64BE(BigInt(sent));
    while (count <= ((sent - start) * rate) / 1e6) messages.push({ key: String(count++), value });
    if (messages.length) producer.send({ topic, messages }).then(() => messages.forEach(() => samples.push([sent, now()])));
  }
  process.stdout.write(JSON.stringify(samples), () => process.exit(0));
}

main(...process.argv.slice(2));
