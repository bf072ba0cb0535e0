"""Programs whose client renews its token after the service's refusal, with and without amends."""

from dataclasses import replace

import pytest
import requests
from tests.differential.check import check
from tests.differential.programs import CALLS, Action, Program
from tests.differential.runs import Run, describe
from tests.differential.vendors.catalog import CONTRACTS

READING_FIRST = {
    line.contract: call
    for call in CALLS
    for line in call
    if line.contract.startswith(("stripe.", "github.")) and "capture" in CONTRACTS[line.contract]["request"]
}


@pytest.fixture
def refusals(monkeypatch):
    """Let each write of `requests` begin with an expired token, and repeat it after a 401, as google-auth does."""
    request = requests.Session.request
    refusals = []

    def renew_and_repeat(session, method, url, *, headers, **options):
        if method.upper() != "GET":
            response = request(session, method, url, headers={**headers, "Authorization": "Bearer expired"}, **options)
            if response.status_code != 401:
                return response
            refusals.append(response.json())
        return request(session, method, url, headers=headers, **options)

    monkeypatch.setattr(requests.Session, "request", renew_and_repeat)
    return refusals


@pytest.mark.parametrize("contract", READING_FIRST)
def test_a_client_that_renews_its_token_sees_no_difference(world, refusals, contract):
    actions = (Action(READING_FIRST[contract], 1),)
    plain = Run(world, Program(actions, fails=False)).without_amends({})
    expected = refusals.copy()
    refusals.clear()
    run = Run(world, Program(actions, fails=False)).with_amends()
    assert (run.ending, run.state, refusals) == (None, plain.state, expected), describe(run)
    assert expected

    run, violations = check(world, Program(actions))
    assert violations == [], describe(run)


@pytest.mark.parametrize("start", ["messages.update", "messages.schedule"])
def test_a_program_that_renews_its_slack_token_is_undone(world, start):
    *reads, write = next(call for call in CALLS if call[-1].contract == f"slack.{start}")
    template = (
        "valid, slack.token = slack.token, 'xoxb-expired'\n"
        f"try: {write.template}\n"
        "except Exception as error: assert error.response['error'] == 'invalid_auth'\n"
        f"slack.token = valid\n{write.template}"
    )
    run, violations = check(world, Program((Action((*reads, replace(write, template=template)), 1),)))
    assert (violations, run.incidents, run.calls[0].error) == ([], [], None), describe(run)
