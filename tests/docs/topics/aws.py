"""The reference page on the contracts for AWS."""

from __future__ import annotations

from tests.docs.markdown import page
from tests.docs.topics import sections
from tests.docs.topics.ready_made_contracts import contract_table

from amends.integrations.catalog.aws import CONTRACTS

SECTIONS = {
    "IAM actions": "amends.integrations.catalog.aws",
    "What is intercepted": "amends.integrations.outgoing.boto.calls",
    "What is recorded": "amends.integrations.outgoing.boto.records",
    "Regions and endpoints": "amends.integrations.catalog.aws.api",
    "Accounts": "amends.integrations.outgoing.boto.locations",
    "Pre-flight checks": "amends.integrations.catalog.aws.checks",
    "When an operator decides": "amends.integrations.catalog.aws.ownership",
    "S3 objects": "amends.integrations.catalog.aws.s3_objects",
    "S3 buckets and uploads": "amends.integrations.catalog.aws.s3_buckets",
    "DynamoDB items": "amends.integrations.catalog.aws.dynamodb_restores",
    "DynamoDB updates and counters": "amends.integrations.catalog.aws.dynamodb_updates",
    "Why updates of one item take turns": "amends.integrations.outgoing.boto.item_locks",
    "DynamoDB tables": "amends.integrations.catalog.aws.dynamodb_tables",
    "EC2 instances": "amends.integrations.catalog.aws.ec2_instances",
    "Other EC2 resources": "amends.integrations.catalog.aws.ec2_resources",
    "EC2 tags": "amends.integrations.catalog.aws.ec2_tags",
    "Delayed listings": "amends.integrations.catalog.aws.visibility",
}


def render() -> str:
    introduction = "Start with [the guide](../guide/aws.md)."
    return page("AWS reference", [introduction, "## Contracts", contract_table(CONTRACTS), *sections(SECTIONS)])
