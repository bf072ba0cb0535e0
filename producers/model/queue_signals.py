"""Recognises the signals by which a job tells its queue what to do next. They are no verdicts on its work."""

from __future__ import annotations


class RetryRequested(Exception):  # noqa: N818 - it is no error of the job's
    """Ends a try whose function has returned RQ's `Retry`, which is in `args`."""

    def __str__(self) -> str:
        return "the job has asked its queue for another try"


def raise_if_retry(result: object) -> None:
    """Raise `RetryRequested` if a job's function has returned RQ's request for another try."""
    if _has_type(result, "rq", "Retry"):
        raise RetryRequested(result)


def is_replacement(error: BaseException | None) -> bool:
    """Whether a Celery task has handed over to another with `replace`. A failed task may raise `Ignore` too."""
    return _has_type(error, "celery", "Ignore") and str(error).startswith("Replaced")


def _has_type(value: object, package: str, name: str) -> bool:
    kind = type(value)
    return kind.__name__ == name and kind.__module__.partition(".")[0] == package
