"""Recording does not stop in silence when a library renames or moves what amends wraps."""

import subprocess
import sys

import pytest

from amends.integrations._patching import list_patches
from amends.integrations.outgoing import boto

MOVED_MCP_CLIENT = """
import sys
from mcp import ClientSession, client
from amends.integrations.agents.call.mcp.client_hook import tool_began

del sys.modules["mcp.client.session"]
client.__path__ = []
before = ClientSession.send_request
tool_began(None)
assert ClientSession.send_request is not before
"""


def test_a_boto3_whose_native_transfers_cannot_be_switched_off_is_refused(monkeypatch):
    monkeypatch.delattr(pytest.importorskip("boto3.s3.transfer"), "_should_use_crt")
    before = list_patches()
    with pytest.raises(AttributeError, match="_should_use_crt"):
        boto.install()
    assert list_patches() == before


def test_the_mcp_client_is_wrapped_although_its_module_has_moved():
    pytest.importorskip("mcp")
    subprocess.run([sys.executable, "-c", MOVED_MCP_CLIENT], check=True)
