// Sends the arguments to the topic `orders` with kafkajs. Bug: the producer is not idempotent.
const { Kafka, logLevel } = require("kafkajs");

(async () => {
  const brokers = process.env.KAFKA_BOOTSTRAP_SERVERS.split(",");
  const kafka = new Kafka({ brokers, logLevel: logLevel.NOTHING, retry: { initialRetryTime: 50, retries: 10 } });
  const producer = kafka.producer({ idempotent: Boolean(process.env.FIXED), maxInFlightRequests: 1 });
  await producer.connect();
  for (const value of process.argv.slice(2)) {
    await producer.send({ topic: "orders", messages: [{ value }] });
  }
  await producer.disconnect();
  process.exit(0);
})();
