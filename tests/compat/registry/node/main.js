// Encodes a record in each format, and decodes it with a second client that has no cached schema.
const assert = require("node:assert");
const { SchemaRegistry } = require("@kafkajs/confluent-schema-registry");

const SCHEMAS = {
  AVRO: '{"type": "record", "name": "A", "namespace": "n", "fields": [{"name": "item", "type": "string"}]}',
  JSON: '{"type": "object", "properties": {"item": {"type": "string"}}}',
  PROTOBUF: 'syntax = "proto3"; package n; message A { string item = 1; }',
};

async function main(host) {
  for (const [type, schema] of Object.entries(SCHEMAS)) {
    const [writer, reader, subject] = [new SchemaRegistry({ host }), new SchemaRegistry({ host }), `node-${type}`];
    const { id } = await writer.register({ type, schema }, { subject });
    assert.equal((await writer.register({ type, schema }, { subject })).id, id);
    assert.equal(await reader.getLatestSchemaId(subject), id);
    assert.equal(await reader.getRegistryIdBySchema(subject, { type, schema }), id);
    assert.equal((await reader.decode(await writer.encode(id, { item: "chair" }))).item, "chair");
    console.log("Node:", type, "works");
  }
}

main(process.argv[2]);
