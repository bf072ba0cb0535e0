"""Recognises the exceptions with which command-line libraries end a program successfully. No I/O."""

from __future__ import annotations


def is_clean_exit(error: BaseException | None) -> bool:
    """Return whether `error` is an ordinary exception that stands for exit status 0, such as `typer.Exit()`.

    The libraries are recognised by the attribute that holds the status, so that vendored copies and programs' own
    classes count too. `SystemExit`, which argparse raises, is an interruption and has its own warning.
    """
    if isinstance(error, ExceptionGroup):
        return all(map(is_clean_exit, error.exceptions))
    if not isinstance(error, Exception):
        return False
    if any(kind.__name__.endswith("Exit") for kind in type(error).__mro__):
        return not any(_status(error, name) for name in ("exit_code", "code", "status", "returncode"))
    return any(type(status := _status(error, name)) is int and status == 0 for name in ("exit_code", "returncode"))


def _status(error: Exception, name: str) -> object:
    try:
        status = getattr(error, name, None)
    except Exception:  # a broken property must not replace the program's exception
        return None
    return status if isinstance(status, int | str) else None
