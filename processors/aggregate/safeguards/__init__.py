"""The rules that hold back an undo which could do harm, or hand it to an operator.

The call may have found its effect already there (`not_ours`), another step may have the same undo (`same_undo`), the
undo may delete the last copy of some data (`last_copy`), or a related workflow may have written the record since
(`overwritten`). An `undo_withheld` incident then opens. It closes by itself if its danger passes, and a forced `retry`
overrules only that danger.
"""
