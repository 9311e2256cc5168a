// Starts the image with Testcontainers for Node. check_testcontainers.py describes the lines.
const { KafkaContainer } = require("@testcontainers/kafka");
const lines = require("readline").createInterface({ input: process.stdin });

(async () => {
  for (const mode of ["zookeeper", "kraft"]) {
    const container = new KafkaContainer(process.argv[2]).withStartupTimeout(60000);
    const kafka = await (mode === "kraft" ? container.withKraft() : container).start();
    console.log("READY", mode, `${kafka.getHost()}:${kafka.getMappedPort(9093)}`);
    await new Promise((resolve) => lines.once("line", resolve));
    await kafka.stop();
  }
  lines.close();
})();
