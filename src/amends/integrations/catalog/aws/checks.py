"""The checks of the AWS contracts: AWS accepts the agent's credentials, and the compensator's.

With a pre-flight gate, the check `credentials` makes one read, or an EC2 dry run, with the client of the first call. If
that call is not to AWS, it asks STS with the default credentials. It cannot test the compensator's credentials, so each
compensator checks its own identity.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from amends.compensators.checks.schedule import Outcome
from amends.integrations._interception import ReadRefused
from amends.integrations.catalog.aws.api import Api, RefusedError, create_own_client
from amends.integrations.outgoing.boto.locations import current_sender, find_account, find_endpoint
from amends.integrations.outgoing.boto.outcomes import read_error_code
from amends.schemas.payload.codec import contains_not_kept
from amends.schemas.undo_checks import Status

_PASSING_CODES = ("404", "ResourceNotFoundException", "DryRunOperation")  # the workflow may create the resource
_REFUSALS = (
    "InvalidClientTokenId",
    "SignatureDoesNotMatch",
    "ExpiredToken",
    "NoCredentialsError",
    "PartialCredentialsError",
    "ProfileNotFound",
)


def check_credentials(plan: Any) -> str | None:
    """Make one read with the client of the workflow's first call or, if that is no AWS call, with the default one."""
    sender = current_sender.get()
    if sender is None:
        create_own_client("sts", None).get_caller_identity()
        return None
    service = sender.client.meta.service_model.service_name
    arguments = plan.calls[0].arguments
    chosen = _choose_read(sender.client, plan.calls[0].tool.rpartition(".")[2], arguments)
    if chosen is None:
        return None if find_account(sender.client) else "STS did not accept the credentials, or could not be reached"
    read, parameters = chosen
    try:
        Api(service, arguments["aws"]).find(read, *_PASSING_CODES, **parameters)
    except RefusedError as error:
        return f"{read} failed with {error.code}" if error.code else str(error)
    except ReadRefused as refused:
        return f"{read} failed with {read_error_code(refused.answer.response)}"
    return None


def check_undo_credentials() -> Outcome:
    """Ask STS whether a compensator's credentials are valid. That does not show what they may do."""
    try:
        sts = create_own_client("sts", None)
        others = (create_own_client(name, "us-east-1") for name in ("s3", "dynamodb", "ec2"))
        if any(find_endpoint(client) != find_endpoint(sts) for client in others):
            return Outcome("unchecked", "a service has an endpoint of its own, whose credentials STS may not know")
        sts.get_caller_identity()
    except Exception as error:
        response = getattr(error, "response", None)
        code = read_error_code(response) if isinstance(response, Mapping) else type(error).__name__
        hint = ". For GovCloud or China, set AWS_DEFAULT_REGION" if code == "InvalidClientTokenId" else ""
        # Undos can work without STS, as in a private network or on another vendor's S3.
        status: Status = "failed" if code in _REFUSALS else "unknown"
        return Outcome(status, f"asking STS failed with {code}{hint}", is_harmless=True)
    return Outcome("passed")


def _choose_read(client: Any, method: str, arguments: Mapping[str, Any]) -> tuple[str, dict[str, Any]] | None:
    """Return a request that needs access to the call's resource and changes nothing, if there is one."""
    model = client.meta.service_model
    known = {name: value for name, value in arguments.items() if name != "aws" and not contains_not_kept(value)}
    if model.service_name == "ec2":
        has_dry_run = "DryRun" in model.operation_model(client.meta.method_to_api_mapping[method]).input_shape.members
        is_whole = arguments.keys() - known.keys() <= {"aws", "UserData"}
        return (method, {**known, "DryRun": True}) if has_dry_run and is_whole else None
    if model.service_name == "s3" and "Bucket" in known:
        return "head_bucket", {"Bucket": known["Bucket"]}
    if model.service_name == "dynamodb":
        parts = (part for each in known.get("TransactItems", ()) for part in each.values())
        tables = [
            *known.get("RequestItems", ()),
            *(each["TableName"] for each in (known, *parts) if "TableName" in each),
        ]
        return ("describe_table", {"TableName": tables[0]}) if tables else None
    return None
