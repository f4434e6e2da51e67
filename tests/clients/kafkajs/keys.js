// Prints offset and key of the first records of a topic.
//
//   node keys.js BOOTSTRAP TOPIC COUNT
"use strict";
const { Kafka, logLevel } = require("kafkajs");

async function main(bootstrap, topic, count) {
  const kafka = new Kafka({ brokers: bootstrap.split(","), logLevel: logLevel.NOTHING });
  const consumer = kafka.consumer({ groupId: `keys-${Date.now()}` });
  await consumer.connect();
  await consumer.subscribe({ topic, fromBeginning: true });
  let left = Number(count);
  await consumer.run({
    eachMessage: async ({ message }) => {
      console.log(`${message.offset} ${message.key}`);
      if (--left === 0) process.exit(0);
    },
  });
}

main(...process.argv.slice(2));
