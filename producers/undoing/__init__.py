"""Shows and undoes finished work for the application, from any process (`schemas.rules.undo_requests`).

`receipts` has what the caller gets, `work` reads what a request covers, `dry_checks` chooses the undos to check, and
`flow` asks for the rollback. Only `client` does I/O.
"""
