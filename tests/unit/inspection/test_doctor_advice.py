"""`amends doctor` gives only the advice that applies to the installation."""

import pytest

from amends.inspection.doctor.cluster_checks import check_undo_credentials
from amends.kafka.settings import KafkaSettings


@pytest.mark.parametrize(("records_of", "is_mentioned"), [(None, False), ("0.4.0", False), ("0.3.0", True)])
def test_the_upgrade_setting_is_mentioned_only_if_it_hides_the_credential_checks(records_of, is_mentioned):
    kafka = KafkaSettings(bootstrap_servers="127.0.0.1:1", records_of=records_of)
    finding = check_undo_credentials(kafka, "default", {}, [], now_ms=0)
    assert ("RECORDS_OF" in finding.advice) == is_mentioned
