"""The audit trail and the reports, which outlast the ledger.

The console derives two kinds of entry from the ledger: operators' decisions, and the results of undos. It stores them
in the transaction that stores their events, and `keeper` copies them to the audit topic and back. An entry has an id
and a version that depend only on the ledger, so it counts once however many consoles derive it, and however often.
"""
