"""Entry point of the `amends` command. If the `console` extra is missing, it says what to install."""

from __future__ import annotations

import gc
import sys

from amends.common.extras import install_command

_NEEDS = ("typer", "rich")


def main() -> None:
    """Run the CLI and exit with one of the codes in `cli/exit_codes.py`."""
    gc.disable()  # imports create no garbage; `cli.app.frame` enables the collector once the command is imported
    gc.set_threshold(20_000)
    try:
        from amends.console.cli.app import run
    except ModuleNotFoundError as missing:
        if missing.name is None or missing.name.split(".")[0] not in _NEEDS:
            raise
        sys.exit(
            f"amends: the command line needs {missing.name}: {install_command('console')}\n"
            "To run amends itself, install the extra `up` (development) or `serve` (production) instead."
        )
    sys.exit(run(sys.argv[1:]))


if __name__ == "__main__":
    main()
