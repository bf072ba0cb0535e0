"""The files, settings and ledger positions behind signed decisions. The rules are in `amends.schemas.signing`."""
