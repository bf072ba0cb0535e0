"""Runs blocks of the manual as programs, then validates the tools that they declared.

Each line of the input is a JSON list of a block's path and options. The block runs in a forked process, so amends is
imported only once. Its output goes to the file `output` beside it, and its exit status is printed.

With `--in-memory`, the block gets a ledger in memory, a workflow id as its argument, and stand-ins for the names that
it uses without defining them. Its waits for an approval are shortened.
"""

import builtins
import gc
import json
import os
import re
import runpy
import signal
import symtable
import sys
from pathlib import Path
from unittest.mock import MagicMock

import amends.testing  # noqa: F401 (most blocks use the sandbox)
from amends.producers.testing import memory_runtime
from amends.tools.definition.tool import Tool

TIMEOUT_S = 60


def free_names(text):
    tables, used, defined = [symtable.symtable(text, "block", "exec")], set(), set(dir(builtins))
    defined |= {each.get_name() for each in tables[0].get_symbols() if each.is_assigned() or each.is_imported()}
    for table in tables:
        tables.extend(table.get_children())
        used |= {each.get_name() for each in table.get_symbols() if each.is_global()}
    return {name for name in used - defined if not name.startswith("__")}


def run(program, *options):
    sys.argv = [program]
    if options:
        sys.argv.append("w-1")
        text = re.sub(r'(approval_within="\d+)[smh]"', r'\1ms"', Path(program).read_text("utf-8"))
        Path(program).write_text(text, "utf-8")
        with memory_runtime():
            names = runpy.run_path(program, {name: MagicMock(name=name) for name in free_names(text)}, "__main__")
    else:
        names = runpy.run_path(program, run_name="__main__")
    for value in names.values():
        if isinstance(tool := getattr(value, "tool", None), Tool):
            assert tool.contract  # the first access validates the whole declaration


def main():
    gc.set_threshold(20_000)
    gc.freeze()  # a collection in a child would copy the pages that it shares with this process
    for line in sys.stdin:
        program, *options = json.loads(line)
        if (child := os.fork()) == 0:
            os.chdir(Path(program).parent)
            with Path(os.devnull).open() as nothing, Path("output").open("w") as output:
                for file, stream in ((nothing, sys.stdin), (output, sys.stdout), (output, sys.stderr)):
                    os.dup2(file.fileno(), stream.fileno())
            signal.alarm(TIMEOUT_S)
            run(program, *options)
            return
        print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), flush=True)


if __name__ == "__main__":
    main()
