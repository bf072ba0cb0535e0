"""`amends keys init|add|rotate|revoke|show`: manages the trust file and the keys that sign operator decisions.

The trust file gives each key a range of ledger positions, so a revoked key's earlier decisions stay valid and
`amends processor --refold` reaches the same state. Never delete a key from the file. To rotate without downtime:

    $ amends keys add --key-file new.pem     # distribute the trust file, then restart the console with new.pem
    $ amends keys revoke 3f9c0a1b2d4e5f60    # the old key; distribute the trust file again

If a key has leaked, stop the processors, run `amends keys rotate --key-file new.pem`, distribute the trust file and
start them again. `rotate` revokes and adds in one step. Review the key's earlier decisions with `amends audit`. A
console with a new key logs everyone out, and neither shows nor continues the bulk actions of the old key.

A processor judges each decision by the file that it has at that moment. If a decision arrives between `init`, `rotate`
or `revoke` and the file's delivery, a running processor may apply it while a later rebuild ignores it. The rebuild
could then run an undo that an operator had marked as done. Stopping the processors closes this gap.

`amends doctor` and `amends keys show` ask the running processors, and fail if one has no trust file or another version
of it. That needs the status topic and the ACLs of `decisions`.
"""

from __future__ import annotations

import secrets
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Annotated

import typer

from amends.console.cli.exit_codes import NEEDS_ATTENTION, NOT_FOUND, USAGE, Stop
from amends.console.cli.options import AsJson, Kafka
from amends.console.cli.output import show_json, show_note, show_table
from amends.console.operations.cluster import connect
from amends.console.operations.read_topics import kafka_settings
from amends.kafka.settings import KafkaSettings, load_settings
from amends.kafka.signing.check import check_keyring, cluster_id, current_position, why_other_cluster
from amends.kafka.signing.files import create_private_key, read_trust, require_cryptography, write_trust
from amends.kafka.signing.keyring import Keyring
from amends.kafka.signing.processors import compare_processors
from amends.kafka.signing.settings import KEY_FILE, TRUST_FILE, SigningSettings
from amends.schemas.signing.trust import Position, Trust, TrustedKey
from amends.schemas.text import escape_line

app = typer.Typer(no_args_is_help=True, help="Manage the keys that sign operator decisions.")

TrustFile = Annotated[
    Path | None, typer.Option("--trust-file", help=f"The public trust file. Default: the setting {TRUST_FILE}.")
]
KeyFile = Annotated[Path, typer.Option("--key-file", help="Where to write the new private key. It must not exist.")]
Operator = Annotated[
    str, typer.Option("--operator", help="Make a personal key, which signs only the decisions of this operator.")
]

# How long the commands wait for the running processors to say which trust file they have.
ANSWER_S = 3
ANSWER_AFTER_CHANGE_S = 1


_DISTRIBUTE = "Copy the trust file to every component now. They read it again without a restart."


@app.command("init")
def init(
    key_file: KeyFile,
    trust_file: TrustFile = None,
    operator: Operator = "",
    as_json: AsJson = False,
    kafka: Kafka = None,
) -> None:
    """Create the trust file and the first key. Signatures are required from the current end of the ledger.

    Stop the processors first, and start them again with the trust file.
    """
    require_cryptography()
    settings = kafka_settings(kafka)
    path = _trust_path(trust_file)
    if path.exists():
        raise Stop(f"{path} already exists, and was not changed. Use `amends keys add` or `amends keys rotate`", USAGE)
    connect(settings)
    position = current_position(settings)
    trust = Trust(secrets.token_hex(16), settings.topics.ledger, cluster_id(settings), position, ())
    trust = _add_key(path, trust, key_file, position, operator)
    _show_change(
        settings,
        trust,
        as_json,
        f"Wrote {path} and the private key {trust.keys[-1].key_id} in {key_file}.",
        f"Set {TRUST_FILE} for the console, processors, compensators and agents, and restart them.",
        "Restart the processors before any operator decides: until then they accept what a rebuild would ignore.",
        f"Set {KEY_FILE} for the console only. Never give the private key to an agent.",
    )


@app.command("add")
def add(
    key_file: KeyFile,
    trust_file: TrustFile = None,
    operator: Operator = "",
    as_json: AsJson = False,
    kafka: Kafka = None,
) -> None:
    """Create another key, valid from the current end of the ledger."""
    path, trust, position = _open(settings := kafka_settings(kafka), trust_file)
    trust = _add_key(path, trust, key_file, position, operator)
    _show_change(settings, trust, as_json, f"Wrote the private key {trust.keys[-1].key_id} in {key_file}.", _DISTRIBUTE)


@app.command("rotate")
def rotate(
    key_file: KeyFile,
    key_id: Annotated[str | None, typer.Argument(help="The key to replace. Default: the only valid key.")] = None,
    trust_file: TrustFile = None,
    as_json: AsJson = False,
    kafka: Kafka = None,
) -> None:
    """Revoke a key and create its successor. The decisions that it has signed stay valid."""
    path, trust, position = _open(settings := kafka_settings(kafka), trust_file)
    old = _active_key(trust, key_id)
    trust = _add_key(path, trust.with_revoked(old, position), key_file, position, old.operator)
    _show_change(
        settings,
        trust,
        as_json,
        f"Revoked {old.key_id}, and wrote the private key {trust.keys[-1].key_id} in {key_file}.",
        _DISTRIBUTE,
        f"Then restart the signer with the new {KEY_FILE}.",
    )


@app.command("revoke")
def revoke(
    key_id: Annotated[str, typer.Argument(help="The key to revoke, as `amends keys show` lists it.")],
    trust_file: TrustFile = None,
    as_json: AsJson = False,
    kafka: Kafka = None,
) -> None:
    """End a key's validity at the current end of the ledger. The decisions that it has signed stay valid."""
    path, trust, position = _open(settings := kafka_settings(kafka), trust_file)
    trust = trust.with_revoked(_active_key(trust, key_id), position)
    with _writing(path):
        write_trust(path, trust)
    if not trust.active_keys:
        show_note("no valid key is left, so no operator can decide: create one with `amends keys add`")
    _show_change(settings, trust, as_json, f"Revoked {key_id}.", _DISTRIBUTE)


@app.command("show")
def show(trust_file: TrustFile = None, as_json: AsJson = False, kafka: Kafka = None) -> None:
    """List the keys, and check the trust file against the cluster and the processors. A problem exits with code 4."""
    settings = kafka_settings(kafka)
    own_key = load_settings(SigningSettings, "signing").key
    keyring = Keyring(settings, str(_trust_path(trust_file)), None if own_key is None else own_key.get_secret_value())
    connect(settings)
    trust = keyring.trust()
    status = check_keyring(settings, keyring)
    found = compare_processors(settings, trust, ANSWER_S)
    problems = *status.problems, *found.problems
    if as_json:
        show_json({**_as_json(trust), "problems": problems, "unconfirmed": found.unknown})
    else:
        typer.echo(escape_line(f"Installation {trust.installation}, ledger {trust.ledger}"))
        typer.echo(f"Signatures are required from the offsets {_offsets(trust.required_from)}")
        rows = [(k.key_id, k.operator or "any", _offsets(k.valid_from), _offsets(k.valid_until)) for k in trust.keys]
        show_table(["key", "operator", "valid from", "revoked at"], rows, none="no keys")
        for problem in problems:
            show_note(f"problem: {problem}")
        if found.unknown:
            show_note(found.unknown)
        elif not found.problems:
            typer.echo("Every processor verifies with this trust file.")
    if problems:
        raise typer.Exit(NEEDS_ATTENTION)


def _trust_path(given: Path | None) -> Path:
    path = given or load_settings(SigningSettings, "signing").trust_file
    if path is None:
        raise Stop(f"name the trust file with --trust-file or {TRUST_FILE}", USAGE)
    return Path(path).expanduser()


def _open(settings: KafkaSettings, trust_file: Path | None) -> tuple[Path, Trust, Position]:
    """Return the trust file's path, its contents and the current end of its ledger."""
    require_cryptography()
    path = _trust_path(trust_file)
    trust = read_trust(str(path), settings.topics.ledger)
    connect(settings)
    if why := why_other_cluster(settings, trust):
        raise Stop(why, USAGE)
    return path, trust, current_position(settings)


def _active_key(trust: Trust, key_id: str | None) -> TrustedKey:
    found = [key for key in trust.active_keys if key_id in (None, key.key_id)]
    valid = ", ".join(key.key_id for key in trust.active_keys) or "none"
    if not found:
        raise Stop(f"there is no valid key{f' {key_id!r}' if key_id else ''}. The valid keys are: {valid}", NOT_FOUND)
    if len(found) > 1:
        raise Stop(f"name the key to replace. The valid keys are: {valid}", USAGE)
    return found[0]


def _add_key(path: Path, trust: Trust, key_file: Path, position: Position, operator: str) -> Trust:
    """Write a new private key and then the trust file that lists it. If that fails, neither is written."""
    key_file = key_file.expanduser()
    if key_file.resolve() == path.resolve():
        raise Stop("--key-file names the trust file, which is public. Give another path", USAGE)
    with _writing(key_file):
        trust = trust.with_key(TrustedKey(create_private_key(key_file), position, operator=operator.strip()))
    try:
        with _writing(path):
            write_trust(path, trust)
    except Stop:
        key_file.unlink()
        raise
    return trust


@contextmanager
def _writing(path: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise Stop(f"cannot write {path}: {error.strerror}. Nothing was changed", USAGE) from None


def _offsets(position: Position | None) -> str:
    return "" if position is None else ",".join(map(str, position.offsets))


def _as_json(trust: Trust) -> dict[str, object]:
    keys = [
        {"key_id": k.key_id, "operator": k.operator, "valid_from": k.valid_from, "valid_until": k.valid_until}
        for k in trust.keys
    ]
    return {"installation": trust.installation, "required_from": trust.required_from, "keys": keys}


def _show_change(settings: KafkaSettings, trust: Trust, as_json: bool, *lines: str) -> None:
    """Print what was written and what to do next, and then what the running processors still lack."""
    if as_json:
        show_json(_as_json(trust))
    else:
        typer.echo("\n".join(map(escape_line, lines)))
    found = compare_processors(settings, trust, ANSWER_AFTER_CHANGE_S)
    for problem in found.problems:
        show_note(f"not in force yet: {problem}")
    if found.problems or found.unknown:
        unknown = f"{found.unknown}. " if found.unknown else ""
        show_note(f"{unknown}Afterwards, run `amends keys show` to confirm that every processor has this trust file")
    elif not as_json:
        typer.echo("Every processor already verifies with this trust file.")
