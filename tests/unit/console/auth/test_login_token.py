"""The token that a console generates if no login is configured."""

import stat

import pytest

from amends.common.errors import SettingsWrong
from amends.console.access_settings import AccessSettings
from amends.console.auth.tokens import keep_login_token


def test_only_a_console_without_another_login_generates_a_token(tmp_path):
    assert AccessSettings().with_login().generate_login_token
    assert not AccessSettings(tokens_file=tmp_path / "tokens.json").with_login().generate_login_token


def test_the_token_is_private_and_lasts_until_its_file_is_deleted(tmp_path):
    path = tmp_path / ".amends" / "console.login-token"
    token = keep_login_token(path)
    assert (path.read_text(), stat.S_IMODE(path.stat().st_mode)) == (f"{token}\n", 0o600)

    path.chmod(0o660)  # as Kubernetes does to a volume's files
    assert (keep_login_token(path), stat.S_IMODE(path.stat().st_mode)) == (token, 0o600)

    path.unlink()
    assert keep_login_token(path) != token


@pytest.mark.parametrize("content", [b"", b"\n", b"admin", b"amends_", b"\xff"])
def test_a_file_without_a_token_gets_a_new_one(tmp_path, content):
    path = tmp_path / "console.login-token"
    path.write_bytes(content)
    assert len(keep_login_token(path)) == 50


def test_a_file_that_cannot_be_written_is_named(tmp_path):
    (tmp_path / "file").touch()
    with pytest.raises(SettingsWrong, match=r"cannot keep the login token in .*file"):
        keep_login_token(tmp_path / "file" / "console.login-token")


def test_git_ignores_a_token_in_the_default_folder(tmp_path):
    keep_login_token(tmp_path / ".amends" / "console.login-token")
    assert (tmp_path / ".amends" / ".gitignore").read_text() == "*\n"
