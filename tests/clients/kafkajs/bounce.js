// Writes until it is stopped by tests/lib/bounce_clients.sh. Prints its progress five times per second.
//
//   node bounce.js BOOTSTRAP TOPIC ZONE RECORDS_PER_SECOND
//
// KafkaJS can only consume in groups. Instead of reading, a second client polls the end offsets with ListOffsets;
// records below them count as read.
"use strict";
const { Kafka, logLevel } = require("kafkajs");

const PARTITIONS = 3;
const SENDS_PER_SECOND = 10;
/// The most sends without a response. While a broker is down no more are started.
const WAITING_MAX = 20;
const PATIENCE_MS = 60_000;
const [bootstrap, topic, zone, perSecond] = process.argv.slice(2);
const pause = (ms) => new Promise((done) => setTimeout(done, ms));

async function main() {
  const kafka = () =>
    new Kafka({ clientId: `kafkajs,zone=${zone}`, brokers: bootstrap.split(","), logLevel: logLevel.NOTHING });
  const counts = { acked: 0, read: 0, failed: 0 };
  let stopping = false;
  process.on("SIGTERM", () => (stopping = true));

  const admin = kafka().admin();
  await admin.connect();
  await admin.createTopics({
    topics: [{ topic, numPartitions: PARTITIONS, replicationFactor: 3 }],
    waitForLeaders: true,
  });
  const producer = kafka().producer({ allowAutoTopicCreation: false });
  await producer.connect();

  const printProgress = () => console.log(Date.now(), counts.acked, counts.read, counts.failed);
  const progressTimer = setInterval(printProgress, 200);
  let looking = true;
  const looks = (async () => {
    while (looking) {
      try {
        const ends = await admin.fetchTopicOffsets(topic);
        counts.read = ends.reduce((sum, end) => sum + Number(end.high), 0);
      } catch {
        counts.failed += 1;
      }
      await pause(200);
    }
  })();

  const each = Math.max(1, Math.round(perSecond / SENDS_PER_SECOND));
  const waiting = new Set();
  while (!stopping) {
    if (waiting.size < WAITING_MAX) {
      const messages = Array.from({ length: each }, (_, n) => ({ value: `${n} ${"0".repeat(100)}` }));
      const sent = producer
        .send({ topic, acks: -1, messages })
        .then(() => (counts.acked += each), () => (counts.failed += 1))
        .finally(() => waiting.delete(sent));
      waiting.add(sent);
    }
    await pause(1000 / SENDS_PER_SECOND);
  }
  const deadline = Date.now() + PATIENCE_MS;
  await Promise.race([Promise.all(waiting), pause(PATIENCE_MS)]);
  while (counts.read < counts.acked && Date.now() < deadline) await pause(50);
  clearInterval(progressTimer);
  looking = false;
  await looks;
  printProgress();
  process.exit(0);
}

main().catch((error) => {
  console.error(`kafkajs: ${error}`);
  process.exit(1);
});
