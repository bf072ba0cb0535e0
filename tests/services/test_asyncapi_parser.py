"""AsyncAPI's own parser, with its Avro plugin, accepts the document."""

import json
import subprocess

import pytest
from docs.generators.asyncapi import DOCUMENT
from tests.services.npm_packages import install

PACKAGES = {"@asyncapi/parser": "3.6.6", "@asyncapi/avro-schema-parser": "3.1.0"}
PARSE = """
const { Parser } = require("@asyncapi/parser");
const { AvroSchemaParser } = require("@asyncapi/avro-schema-parser");
const text = require("fs").readFileSync(0, "utf8");
new Parser({ schemaParsers: [AvroSchemaParser()] }).parse(text).then(async (parsed) => {
  const problems = parsed.diagnostics.filter((each) => each.severity <= 1); // errors and warnings
  for (const [name, { schema }] of Object.entries(JSON.parse(text).components.schemas)) {
    // The parser converts these schemas, but does not report an invalid one.
    problems.push(...(await AvroSchemaParser().validate({ data: schema, path: [name] })));
  }
  const messages = parsed.document?.allMessages().all() ?? [];
  console.log(JSON.stringify({
    problems: problems.map((each) => `${each.path.join("/")}: ${each.message}`),
    fields: Object.fromEntries(messages.map((each) => [each.id(), Object.keys(each.payload().properties() ?? {})])),
  }));
});
"""


@pytest.fixture
def document():
    return json.loads(DOCUMENT.read_text("utf-8"))


def parse(document):
    folder = install(PACKAGES).parent
    run = subprocess.run(["node", "-e", PARSE], cwd=folder, input=json.dumps(document), capture_output=True, text=True)
    assert run.returncode == 0, run.stderr
    return json.loads(run.stdout)


def test_the_parser_finds_no_problem_and_reads_the_avro_schemas(document):
    parsed = parse(document)
    assert parsed["problems"] == []
    assert parsed["fields"].keys() == document["components"]["messages"].keys()
    assert {"step_id", "contract", "undo_arguments"} <= set(parsed["fields"]["StepEvent"])


@pytest.mark.exhaustive
def test_the_parser_notices_an_invalid_operation_and_an_invalid_avro_schema(document):
    document["operations"]["producer.send.ledger"]["action"] = "publish"
    document["components"]["schemas"]["StepEvent"]["schema"]["fields"][0]["type"] = "text"
    problems = parse(document)["problems"]
    assert any(problem.startswith("operations/producer.send.ledger") for problem in problems), problems
    assert any(problem.startswith("StepEvent") and "text" in problem for problem in problems), problems
