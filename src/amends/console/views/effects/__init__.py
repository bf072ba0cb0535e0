"""What workflows have done to external systems: the sums of their effects, and the order in which to undo them.

An operator wants to roll back many workflows. `footprint` lists each run's calls, `claims` names the resources that
they used, `order` decides which rollback goes first, and `impact` adds up the preview. `overlaps`, `lasting_writes` and
`written_values` find the undos that have collided with another workflow's work.
"""
