// Writes a record and reads it again, for tests/scenarios/secured_clients.sh, which describes the environment.
//
//   node secured.js BOOTSTRAP TOPIC VALUE
"use strict";
const { readFileSync } = require("fs");
const { Kafka, logLevel } = require("kafkajs");

const [bootstrap, topic, value] = process.argv.slice(2);
const { SECURITY_PROTOCOL, SSL_CERT_FILE, SSL_KEYSTORE } = process.env;
const { SASL_MECHANISM, SASL_USERNAME, SASL_PASSWORD, SASL_OAUTH_TOKEN } = process.env;

function security() {
  const keystore = SSL_KEYSTORE && readFileSync(SSL_KEYSTORE);
  const ssl = { ca: readFileSync(SSL_CERT_FILE), ...(keystore && { key: keystore, cert: keystore }) };
  const oauthBearerProvider = async () => ({ value: SASL_OAUTH_TOKEN });
  const sasl = { mechanism: SASL_MECHANISM, username: SASL_USERNAME, password: SASL_PASSWORD, oauthBearerProvider };
  return { ...(SECURITY_PROTOCOL.endsWith("SSL") && { ssl }), ...(SASL_MECHANISM && { sasl }) };
}

async function main() {
  const kafka = new Kafka({ brokers: bootstrap.split(","), logLevel: logLevel.NOTHING, ...security() });
  const producer = kafka.producer({ allowAutoTopicCreation: false });
  await producer.connect();
  await producer.send({ topic, messages: [{ value }] });
  // This client can only consume in groups.
  const consumer = kafka.consumer({ groupId: `${topic}-${value}` });
  await consumer.connect();
  await consumer.subscribe({ topics: [topic], fromBeginning: true });
  await new Promise((done, failed) => {
    consumer.on(consumer.events.CRASH, ({ payload }) => failed(payload.error));
    const eachMessage = async ({ message }) => message.value.toString() === value && done();
    consumer.run({ eachMessage }).catch(failed);
  });
  return "ok";
}

function refusal(error) {
  for (let cause = error; cause; cause = cause.cause) {
    if (cause.name === "KafkaJSSASLAuthenticationError") return "not authenticated";
    // This client ignores the broker's response to an invalid token. The broker rejects its next request.
    if (SASL_OAUTH_TOKEN && cause.name === "KafkaJSConnectionClosedError") return "not authenticated";
    if (cause.type === "TOPIC_AUTHORIZATION_FAILED") return "not authorized";
  }
  return `failed: ${error}`;
}

main()
  .catch(refusal)
  .then((result) => {
    console.log(result);
    process.exit(0);
  });
