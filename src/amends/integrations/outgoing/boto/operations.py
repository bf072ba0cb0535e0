"""Decide from botocore's models whether a call only reads, and which idempotency token it can take. No I/O."""

from __future__ import annotations

import re
from collections.abc import Mapping
from hashlib import sha256
from typing import Any
from uuid import UUID

_READ = re.compile(
    r"(?:Admin|Batch|Transact)?(?:Get|List|Describe|Head|Query|Scan|Search|Select|Lookup|Filter|Retrieve|Detect|Analyze"
    r"|Estimate|Simulate|Validate)(?![a-z])"
)
_CREDENTIAL_SERVICES = frozenset({"sts", "sso", "sso-oidc", "signin", "eks-auth"})
# Operations that only compute or hand out something, although their names do not say so.
_OTHER_READS = {
    "bedrock-runtime": re.compile(r"Converse|InvokeModel|ApplyGuardrail|CountTokens"),
    "bedrock-agent-runtime": re.compile(r"Rerank"),
    "kms": re.compile(r"Encrypt|Decrypt|ReEncrypt|Generate|Sign|Verify|DeriveSharedSecret"),
    "logs": re.compile(r"StartQuery"),
    "polly": re.compile(r"SynthesizeSpeech"),
    "sagemaker-runtime": re.compile(r"InvokeEndpoint(?!Async)"),
    "sqs": re.compile(r"ReceiveMessage"),
    "translate": re.compile(r"Translate"),
}
_SELECT = re.compile(r"\s*select\b", re.IGNORECASE)
_PARTIQL = ("ExecuteStatement", "BatchExecuteStatement", "ExecuteTransaction")


def is_read(operation: Any, parameters: Mapping[str, Any]) -> bool:
    """Return whether a call changes nothing, judging by its operation's model."""
    if operation.name in _PARTIQL and operation.service_model.service_name == "dynamodb":
        statements = parameters.get("Statements") or parameters.get("TransactStatements") or [parameters]
        return all(_SELECT.match(each.get("Statement", "")) for each in statements)
    if operation.http.get("method") in ("GET", "HEAD") or operation._operation_model.get("readonly"):
        return True
    return is_named_as_read(operation.service_model.service_name, operation.name)


def is_named_as_read(service: str, operation: str) -> bool:
    """Return whether the name of an operation shows that it only reads, computes or issues temporary credentials."""
    patterns = filter(None, (_READ, _OTHER_READS.get(service)))
    return service in _CREDENTIAL_SERVICES or any(each.match(operation) for each in patterns)


def build_token(operation: Any, member: str, key: str) -> str:
    """Return the token for a step's key: the key itself, or a UUID derived from it if the service would reject that."""
    limits = operation.input_shape.members[member].metadata
    fits = limits.get("min", 0) <= len(key) <= limits.get("max", len(key)) and "pattern" not in limits
    # CBOR stores the length of a string, so the token must be as long as the UUID that it replaces.
    protocol = getattr(operation.service_model, "resolved_protocol", operation.service_model.protocol)
    return key if fits and "cbor" not in protocol else str(UUID(bytes=sha256(key.encode()).digest()[:16], version=4))


def replace_token(request: dict[str, Any], generated: str, token: str) -> None:
    """Replace the random token that botocore has put into a serialized request, which is not signed yet."""
    body = request["body"]
    if isinstance(body, bytes):
        request["body"] = body.replace(generated.encode(), token.encode())
    for fields in (request["headers"], body if isinstance(body, dict) else {}):
        for name in [name for name, value in fields.items() if value == generated]:
            fields[name] = token
    request["url"] = request["url"].replace(generated, token)
