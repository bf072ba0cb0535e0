"""The rules that hold back an undo which could do harm, or hand it to an operator.

The call may have found its effect already there (`not_ours`), another step may have the same undo (`same_undo`), or the
undo may delete the last copy of some data (`last_copy`). An `undo_withheld` incident then opens. It closes by itself if
its danger passes, and a forced `retry` overrules only that danger.
"""
