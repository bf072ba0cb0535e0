"""Ready-made contracts, selected by name: `contracts=["stripe"]`.

Each vendor's module or package has a `CONTRACTS` (see `amends.tools.contracts.ready_made`). Importing one needs no SDK.

If a module of yours has a set's name and declares tools or contracts, the name means your module. The full name, such
as `amends.integrations.catalog.github`, always means the set. amends has to import your module to see whether it
declares any, so do not give a script the name of a set.

The sets have pre-flight checks of reachability, tokens and GitHub's rate limit. They are reads, so they show that a
token is valid but not that it may write. A gate needs the undo's token in the agent's process, or
`skip=["undo_credentials"]`. Compensators check their own tokens, their AWS identity and their PostgreSQL privileges.

`amends check SET` marks with `mock only` the contracts that were tested only against a mock written for amends. With
`--json`, each contract has `tested_against`, and the vendor's page in `docs`.
"""
