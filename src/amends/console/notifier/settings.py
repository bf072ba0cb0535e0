"""The notifier's settings: `AMENDS_NOTIFIER__<NAME>`, or the `[notifier]` table of the settings file.

A page that is not acknowledged within `escalate_after_ms` escalates: every sink gets it again with current numbers and
a title that starts with "Not acknowledged". The deadline survives restarts. An `escalation_*` sink receives only the
pages that escalate, and their resolutions.

Acknowledging one incident acknowledges the page of its whole cause, and so does any decision on one of them. The
acknowledgement goes through the ledger and a processor, so it is audited, and signed if signing is on. It does not stop
PagerDuty's own escalation policy.

By default, approval requests page like incidents. With an `approval_*` sink, each request gets its own message there at
once, and escalates only to the same sink.
"""

from __future__ import annotations

import re
from dataclasses import replace
from typing import Self

from pydantic import Field, SecretStr, field_validator, model_validator

from amends.common.config.section import Section
from amends.common.errors import SettingsMisfit
from amends.console.notifier.page import Audience, PagePolicy
from amends.console.notifier.sinks import PagerDuty, Sink, Slack, Webhook
from amends.tools.signing.standard_webhooks import signing_key

_URL = re.compile(r"https?://([\w.-]+|\[[0-9a-fA-F:]+\])(:\d{1,5})?([/?][!-~]*)?", re.ASCII)


class NotifierSettings(Section):
    """Settings of the notifier. Pages go to every sink that is configured. Durations are in milliseconds."""

    pagerduty_routing_key: SecretStr | None = Field(default=None, min_length=1)
    """The integration key of a PagerDuty service (Events API v2). Setting it enables PagerDuty."""

    pagerduty_url: str = "https://events.pagerduty.com/v2/enqueue"
    """The PagerDuty Events API endpoint. Change it for an account in the EU region."""

    webhook_url: SecretStr | None = None
    """The URL that receives pages as signed JSON POST requests (Standard Webhooks). Requires `webhook_secret`."""
    webhook_secret: SecretStr | None = None
    """The key that signs webhook requests: `whsec_` followed by 24 to 64 bytes in base64."""

    slack_url: SecretStr | None = None
    """The URL of a Slack incoming webhook. Setting it enables Slack."""

    console_url: str | None = None
    """The console's address, for the links in pages. The default is `AMENDS_CONSOLE__URL`."""

    group_wait_ms: int = Field(default=10_000, ge=0, le=3_600_000)
    """How long the first page of a cause waits, so that it can count the incidents that follow."""

    escalate_after_ms: int = Field(default=900_000, ge=1_000)
    """How long a page may go unacknowledged before it escalates, and the interval between escalations."""
    escalations_max: int = Field(default=1, ge=0, le=10)
    """How often one page may escalate. 0 turns escalation off."""
    escalation_pagerduty_routing_key: SecretStr | None = Field(default=None, min_length=1)
    """The integration key of a PagerDuty service that receives only the pages that escalate."""
    escalation_webhook_url: SecretStr | None = None
    """A webhook that receives only the pages that escalate. Requires `webhook_secret`."""
    escalation_slack_url: SecretStr | None = None
    """A Slack incoming webhook that receives only the pages that escalate."""

    approval_slack_url: SecretStr | None = None
    """A Slack incoming webhook for approvers. It receives each approval request, and the other sinks then get none."""
    approval_webhook_url: SecretStr | None = None
    """Like `approval_slack_url`, for a webhook. Requires `webhook_secret`."""

    requests_per_minute: int = Field(default=60, ge=1, le=60_000)
    """The maximum request rate per sink. Slack allows 60 per minute and PagerDuty 120."""

    request_ms: int = Field(default=15_000, ge=100, le=60_000)
    """How long a sink may take to respond before the request counts as failed."""

    stall_ms: int = Field(default=120_000, ge=5_000)
    """How long a sink may fail, or make no progress, before the notifier is unhealthy. Must exceed `request_ms`."""

    health_host: str = "127.0.0.1"
    """The address on which `/healthz` and `/metrics` listen."""
    health_port: int | None = Field(default=None, ge=0, le=65_535)
    """The port of `/healthz` and `/metrics`. If unset, they are not served; 0 picks a free port and logs it."""

    @field_validator(
        "pagerduty_url",
        "webhook_url",
        "slack_url",
        "escalation_webhook_url",
        "escalation_slack_url",
        "approval_webhook_url",
        "approval_slack_url",
    )
    @classmethod
    def _is_address(cls, url: str | SecretStr | None) -> str | SecretStr | None:
        text = url.get_secret_value() if isinstance(url, SecretStr) else url
        if text is not None and not _URL.fullmatch(text):
            raise ValueError("expected an ASCII URL of the form http(s)://HOST[:PORT]/PATH, without credentials")
        return url

    @field_validator("console_url")
    @classmethod
    def _is_console_address(cls, url: str | None) -> str | None:
        if url is not None and (not _URL.fullmatch(url) or re.search("[?#]", url)):
            raise ValueError("expected an ASCII URL of the form http(s)://HOST[:PORT], without credentials or a query")
        return url and url.rstrip("/")

    @field_validator("pagerduty_routing_key", "escalation_pagerduty_routing_key")
    @classmethod
    def _is_one_word(cls, key: SecretStr | None) -> SecretStr | None:
        if key is not None and not re.fullmatch("[!-~]+", key.get_secret_value()):
            raise ValueError(
                "the key contains whitespace or a non-ASCII character, so PagerDuty would reject every page"
            )
        return key

    @field_validator("webhook_secret")
    @classmethod
    def _is_key(cls, secret: SecretStr | None) -> SecretStr | None:
        if secret is not None:
            signing_key(secret.get_secret_value())
        return secret

    @model_validator(mode="after")
    def _go_together(self) -> Self:
        others = [name for name in ("escalation_webhook_url", "approval_webhook_url") if getattr(self, name)]
        if others and self.webhook_secret is None:
            raise SettingsMisfit("the first needs the second", others[0], "webhook_secret")
        if not others and (self.webhook_url is None) != (self.webhook_secret is None):
            raise SettingsMisfit("set both or neither", "webhook_url", "webhook_secret")
        for name in ("escalation_pagerduty_routing_key", "escalation_webhook_url", "escalation_slack_url"):
            if getattr(self, name) is not None and not self.escalations_max:
                raise SettingsMisfit(
                    "this target would get no pages, because escalation is off", name, "escalations_max"
                )
        if self.stall_ms <= self.request_ms:
            raise SettingsMisfit(
                "the first must be longer, or one slow request would count as a stall", "stall_ms", "request_ms"
            )
        return self

    @property
    def policy(self) -> PagePolicy:
        return PagePolicy(self.group_wait_ms, self.escalate_after_ms, self.escalations_max)

    def policy_for(self, sink: Sink) -> PagePolicy:
        """Return the policy of one sink. Approval requests are not grouped, so they do not wait."""
        if sink.approvals_only:
            return replace(self.policy, group_wait_ms=0, audience=Audience.APPROVERS)
        has_approvers = self.approval_slack_url or self.approval_webhook_url
        return replace(self.policy, audience=Audience.OPERATORS if has_approvers else Audience.EVERYONE)

    def sinks(self, source: str) -> list[Sink]:
        """Return the configured sinks. `source` identifies this installation in their pages."""
        found: list[Sink] = []
        console = self.console_url or ""
        secret = self.webhook_secret
        for escalations_only, routing_key, webhook_url, slack_url in (
            (False, self.pagerduty_routing_key, self.webhook_url, self.slack_url),
            (True, self.escalation_pagerduty_routing_key, self.escalation_webhook_url, self.escalation_slack_url),
        ):
            if routing_key is not None:
                key = routing_key.get_secret_value()
                found.append(PagerDuty(source, self.pagerduty_url, key, console, escalations_only))
            if webhook_url is not None and secret is not None:
                url = webhook_url.get_secret_value()
                found.append(Webhook(source, url, secret.get_secret_value(), console, escalations_only))
            if slack_url is not None:
                found.append(Slack(source, slack_url.get_secret_value(), console, escalations_only))
        if self.approval_webhook_url is not None and secret is not None:
            url = self.approval_webhook_url.get_secret_value()
            found.append(Webhook(source, url, secret.get_secret_value(), console, approvals_only=True))
        if self.approval_slack_url is not None:
            found.append(Slack(source, self.approval_slack_url.get_secret_value(), console, approvals_only=True))
        return found
