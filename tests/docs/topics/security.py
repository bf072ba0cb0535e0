"""The reference for Kafka access, signed decisions and data retention."""

from tests.docs.markdown import code, page, table
from tests.docs.topics import sections

from amends.kafka.access.acls import AclRole, required_acls
from amends.kafka.settings import KafkaSettings

SECTIONS = {
    "Connect to Kafka": "amends.kafka.access",
    "Check and rotate credentials": "amends.kafka.access.connection_check",
    "Signed decisions": "amends.kafka.signing.keyring",
    "Rotate or revoke a key": "amends.console.commands.keys",
    "Ignored decisions": "amends.kafka.signing.ignored",
    "Retention of personal data": "amends.console.commands.topics",
    "Kafka ACLs": "amends.kafka.access.acls",
}


def render() -> str:
    rows = [
        (
            role.value,
            acl.resource.value.replace("-", " ") + (" prefix" if acl.prefixed else ""),
            code(acl.name),
            ", ".join(acl.operations),
        )
        for role in AclRole
        for acl in required_acls(role, KafkaSettings(lanes=("L",)))
    ]
    blocks = [
        "The [guide](../operations/security.md) has the minimal set-up and the threat model.",
        # The manual's tests check the commands and settings of `console` blocks.
        *(block.replace("```text\n$ ", "```console\n$ ") for block in sections(SECTIONS)),
        "The table is for the default settings. Read and Write imply Describe.\n"
        "`L` stands for each lane; a compensator needs only the lanes that it serves.",
        table(("Component", "Resource", "Name", "Operations"), rows),
    ]
    return page("Security reference", blocks)
