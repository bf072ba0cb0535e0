"""Avro encoding, record headers and the schemas of earlier releases. Reads only the packaged `.avsc` files."""
