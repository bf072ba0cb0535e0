// Encodes and decodes records with the schemas and fingerprints of the AsyncAPI document.
import { createHash } from "node:crypto";
import { readFileSync } from "node:fs";
import avro from "avsc";

// A generated extract of the document's `components.schemas`. Each release of amends has its own.
const SCHEMAS = JSON.parse(readFileSync(new URL("./schemas.json", import.meta.url), "utf8"));
const SINGLE_OBJECT = Buffer.from("c301", "hex");

function load(name) {
  const { schema, "x-fingerprint": fingerprint } = SCHEMAS[name];
  return { type: avro.Type.forSchema(schema), fingerprint };
}

const RECORDS = Object.fromEntries(Object.keys(SCHEMAS).map((name) => [name, load(name)]));

/** Returns a record in Avro single-object encoding. Fields that are left out get their defaults. */
export function encode(name, fields) {
  const { type, fingerprint } = RECORDS[name];
  return Buffer.concat([SINGLE_OBJECT, Buffer.from(fingerprint, "hex"), type.toBuffer(fields)]);
}

/** Returns the status record in a Kafka message of either framing. Throws if it has another schema. */
export function decodeStatus({ value, headers }) {
  const { type, fingerprint } = RECORDS.WorkflowEcho;
  const isSingleObject = value.subarray(0, 2).equals(SINGLE_OBJECT);
  const found = isSingleObject ? value.toString("hex", 2, 10) : String(headers["amends-schema"]);
  if (found !== fingerprint) throw new Error(`a status record has the unknown schema ${found}: update schemas.json`);
  return type.fromBuffer(value.subarray(isSingleObject ? 10 : 5));
}

export const json = (value) => Buffer.from(JSON.stringify(value ?? null));

/** Returns the hash from which step ids and idempotency keys are made. */
export function digest(...parts) {
  const hash = createHash("sha256");
  for (const part of parts.map((text) => Buffer.from(text))) {
    const length = Buffer.alloc(4);
    length.writeUInt32BE(part.length);
    hash.update(length).update(part);
  }
  return hash.digest("hex").slice(0, 32);
}
