"""Shows tested example files on the reference pages."""

from tests.compatibility.modules import ROOT


def show_example(path: str, fence: str = "python framework") -> str:
    """Return the file `tests/<path>.py` as a code block. `fence` tells `test_manual.py` how to check it."""
    return f"```{fence}\n{(ROOT / 'tests' / f'{path}.py').read_text('utf-8')}```"
