"""The commands for bulk actions, retry-now, pause, resume and the audit trail."""
