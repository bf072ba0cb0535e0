"""`amends notifier`: pages people when an incident opens, and resolves the page when it closes (docs/paging.md).

Pure: `order` (which record counts), `page` (what is owed for one incident), `book` (for all), `lines` and `pace`
(when), `wording` and `sinks` (what is sent). The shell: `courier` delivers by `posting`, `following` feeds it from
Kafka.
"""
