# Run with: promtool test rules deploy/monitoring/alerts.test.yml
rule_files: [alerts.yml]
tests:
- name: AmendsIncidentsOpen
  interval: 1m
  input_series:
  - {series: 'amends_incidents_open{kind="undo_failed",tool="charge",instance="a"}', values: 40x5}
  - {series: 'amends_incidents_open{kind="undo_failed",tool="charge",instance="b"}', values: 40x5}
  - {series: 'amends_incidents_open{kind="approval"}', values: 1x5}
  alert_rule_test:
  - alertname: AmendsIncidentsOpen
    eval_time: 0m
    exp_alerts: []
  - alertname: AmendsIncidentsOpen
    eval_time: 2m
    exp_alerts:
    - exp_labels: {severity: warning, kind: undo_failed, tool: charge}
      exp_annotations: {summary: 40 open undo_failed incidents of charge, runbook_url: docs/operations/runbook.md#undo_failed}
- name: AmendsIncidentOld
  interval: 1m
  input_series:
  - {series: 'amends_incident_oldest_age_seconds{kind="undo_failed"}', values: 3480+60x5}
  - {series: 'amends_incident_oldest_age_seconds{kind="paused"}', values: 9000x5}
  alert_rule_test:
  - alertname: AmendsIncidentOld
    eval_time: 2m
    exp_alerts: []
  - alertname: AmendsIncidentOld
    eval_time: 3m
    exp_alerts:
    - exp_labels: {severity: critical, kind: undo_failed}
      exp_annotations: {summary: An incident of kind undo_failed has been open for 1h 1m 0s, runbook_url: docs/operations/runbook.md#undo_failed}
- name: One abandoned refund has one alert at a time
  interval: 1m
  input_series:
  - {series: 'amends_incidents_open{kind="undo_failed",tool="charge",lane="pay",job="console"}', values: 1x70}
  - {series: 'amends_incident_oldest_age_seconds{kind="undo_failed",tool="charge",lane="pay",job="console"}', values: 0+60x70}
  - {series: 'amends_dead_letters_open{lane="pay",job="console"}', values: 1x70}
  - {series: 'amends_processor_incidents_open{kind="undo_failed",tool="charge",lane="pay",job="processor",partition="1"}', values: 1x70}
  - {series: 'amends_processor_incident_oldest_age_seconds{kind="undo_failed",tool="charge",lane="pay",job="processor",partition="1"}', values: 0+60x70}
  - {series: 'amends_processor_dead_letters_open{lane="pay",job="processor",partition="1"}', values: 1x70}
  - {series: 'amends_dead_letters_open{lane="crm",job="console"}', values: 1x70}
  alert_rule_test:
  - alertname: AmendsIncidentsOpen
    eval_time: 60m
    exp_alerts:
    - exp_labels: {severity: warning, kind: undo_failed, tool: charge, lane: pay}
      exp_annotations: {summary: 1 open undo_failed incidents of charge, runbook_url: docs/operations/runbook.md#undo_failed}
  - alertname: AmendsIncidentsOpen
    eval_time: 61m
    exp_alerts: []
  - alertname: AmendsIncidentOld
    eval_time: 61m
    exp_alerts:
    - exp_labels: {severity: critical, kind: undo_failed, tool: charge, lane: pay}
      exp_annotations: {summary: An incident of kind undo_failed has been open for 1h 1m 0s, runbook_url: docs/operations/runbook.md#undo_failed}
  - alertname: AmendsDeadLettersOpen
    eval_time: 61m
    exp_alerts:
    - exp_labels: {severity: warning, lane: crm}
      exp_annotations: {summary: 1 dead letters of lane crm are not settled, runbook_url: docs/operations/runbook.md#dead-letters}
- name: AmendsParentStalled
  interval: 1m
  input_series:
  - {series: 'amends_parents_stalled{kind="child_waits",job="console",namespace="a"}', values: 0x4 2x20}
  - {series: 'amends_incident_oldest_age_seconds{kind="child_waits",job="console",namespace="a"}', values: 9000x25}
  - {series: 'amends_processor_incident_oldest_age_seconds{kind="child_waits",job="processor",namespace="a",partition="1"}', values: 9000x25}
  - {series: 'amends_incident_oldest_age_seconds{kind="undo_failed",job="console",namespace="a"}', values: 9000x25}
  - {series: 'amends_processor_incident_oldest_age_seconds{kind="child_waits",job="processor",namespace="no-console",partition="1"}', values: 9000x25}
  alert_rule_test:
  - alertname: AmendsIncidentOld
    eval_time: 18m
    exp_alerts:
    - &child
      exp_labels: {severity: critical, kind: undo_failed, namespace: a}
      exp_annotations: {summary: An incident of kind undo_failed has been open for 2h 30m 0s, runbook_url: docs/operations/runbook.md#undo_failed}
    - &parent_without_console
      exp_labels: {severity: critical, kind: child_waits, namespace: no-console}
      exp_annotations: &old {summary: An incident of kind child_waits has been open for 2h 30m 0s, runbook_url: docs/operations/runbook.md#child_waits}
  - alertname: AmendsIncidentOld
    eval_time: 20m
    exp_alerts:
    - *child
    - *parent_without_console
    - exp_labels: {severity: critical, kind: child_waits, namespace: a}
      exp_annotations: *old
  - alertname: AmendsParentStalled
    eval_time: 19m
    exp_alerts: []
  - alertname: AmendsParentStalled
    eval_time: 20m
    exp_alerts:
    - exp_labels: {severity: warning, kind: child_waits, job: console, namespace: a}
      exp_annotations: {summary: '2 child workflows hold up their parents, but have no incident of their own', runbook_url: docs/operations/runbook.md#child_waits}
- name: AmendsBreakerOpen
  interval: 1m
  input_series:
  - {series: 'amends_breakers_open{tool="charge"}', values: 1x5}
  alert_rule_test:
  - alertname: AmendsBreakerOpen
    eval_time: 0m
    exp_alerts: []
  - alertname: AmendsBreakerOpen
    eval_time: 2m
    exp_alerts:
    - exp_labels: {severity: warning, tool: charge}
      exp_annotations: {summary: 'Undos of charge keep failing, so its circuit breaker is open', runbook_url: docs/operations/runbook.md#breaker_open}
- name: AmendsDeadLettersOpen
  interval: 1m
  input_series:
  - {series: 'amends_dead_letters_open{lane="payments"}', values: 3x20}
  - {series: 'amends_incidents_open{kind="unknown",tool="charge",lane="payments"}', values: 1x20}
  - {series: 'amends_processor_incidents_open{kind="unknown",tool="charge",lane="payments",partition="1"}', values: 1x20}
  - {series: 'amends_dead_letters_open{lane="shop"}', values: 1x20}
  - {series: 'amends_incidents_open{kind="changed_since",tool="edit",lane="shop"}', values: 1x20}
  - {series: 'amends_dead_letters_open{lane="crm"}', values: '0x20'}
  alert_rule_test:
  - alertname: AmendsDeadLettersOpen
    eval_time: 14m
    exp_alerts: []
  - alertname: AmendsDeadLettersOpen
    eval_time: 16m
    exp_alerts:
    - exp_labels: {severity: warning, lane: payments}
      exp_annotations: {summary: 3 dead letters of lane payments are not settled, runbook_url: docs/operations/runbook.md#dead-letters}
- name: AmendsDecisionUnverified
  interval: 1m
  input_series:
  - {series: amends_processor_unverified_decisions_total, values: 0 0 0 1 1}
  alert_rule_test:
  - alertname: AmendsDecisionUnverified
    eval_time: 2m
    exp_alerts: []
  - alertname: AmendsDecisionUnverified
    eval_time: 4m
    exp_alerts:
    - exp_labels: {severity: critical}
      exp_annotations: {summary: A processor ignored an unsigned or forged decision, runbook_url: docs/operations/runbook.md#unverified_decision}
- name: AmendsLaneUnserved
  interval: 1m
  input_series:
  - {series: 'amends_lane_consumers{lane="payments"}', values: 1 1 0x5}
  - {series: 'amends_lane_lag_records{lane="payments"}', values: 4x7}
  - {series: 'amends_lane_consumers{lane="idle"}', values: '0x7'}
  - {series: 'amends_lane_lag_records{lane="idle"}', values: '0x7'}
  alert_rule_test:
  - alertname: AmendsLaneUnserved
    eval_time: 2m
    exp_alerts: []
  - alertname: AmendsLaneUnserved
    eval_time: 3m
    exp_alerts:
    - exp_labels: {severity: critical, lane: payments}
      exp_annotations: {summary: 'Commands are waiting in lane payments, which has no compensator', runbook_url: docs/operations/runbook.md#lane_unserved}
- name: AmendsEffectLost
  interval: 1m
  input_series:
  - {series: 'amends_effects_lost{tool="charge",workflow="retry",undone_by="first"}', values: 1x5}
  alert_rule_test:
  - alertname: AmendsEffectLost
    eval_time: 0m
    exp_alerts: []
  - alertname: AmendsEffectLost
    eval_time: 2m
    exp_alerts:
    - exp_labels: {severity: critical, tool: charge, workflow: retry, undone_by: first}
      exp_annotations: {summary: The undo of a charge in first conflicts with workflow retry, runbook_url: docs/operations/alerts.md#lost-effects}
- name: AmendsUndoWaiting
  interval: 1m
  input_series:
  - {series: 'amends_undo_oldest_waiting_seconds{lane="payments"}', values: 1800+60x9}
  - {series: 'amends_undo_oldest_waiting_seconds{lane="crm"}', values: 9000x9}
  - {series: 'amends_lane_paused{lane="crm"}', values: 1x9}
  alert_rule_test:
  - alertname: AmendsUndoWaiting
    eval_time: 5m
    exp_alerts: []
  - alertname: AmendsUndoWaiting
    eval_time: 6m
    exp_alerts:
    - exp_labels: {severity: warning, lane: payments}
      exp_annotations: {summary: An undo in lane payments has been waiting for 36m 0s, runbook_url: docs/operations/alerts.md#respond-to-an-alert}
- name: AmendsPausedLong
  interval: 1m
  input_series:
  - {series: 'amends_tool_paused{tool="charge"}', values: 1x250}
  alert_rule_test:
  - alertname: AmendsPausedLong
    eval_time: 3h
    exp_alerts: []
  - alertname: AmendsPausedLong
    eval_time: 4h
    exp_alerts:
    - exp_labels: {severity: warning, tool: charge}
      exp_annotations: {summary: Undos of charge have been paused for four hours, runbook_url: docs/operations/runbook.md#paused}
- name: AmendsNoProcessor
  interval: 1m
  input_series:
  - {series: amends_ledger_consumers, values: 1 1 0x5}
  alert_rule_test:
  - alertname: AmendsNoProcessor
    eval_time: 2m
    exp_alerts: []
  - alertname: AmendsNoProcessor
    eval_time: 3m
    exp_alerts:
    - exp_labels: {severity: critical}
      exp_annotations: {summary: 'No processor is running, so nothing is undone and no incident opens', runbook_url: docs/operations/alerts.md#respond-to-an-alert}
- name: AmendsProcessorLagging
  interval: 1m
  input_series:
  - {series: 'amends_processor_lag_facts{instance="a"}', values: 6000x12}
  - {series: 'amends_processor_lag_facts{instance="b"}', values: 0x5 6000x6}
  alert_rule_test:
  - alertname: AmendsProcessorLagging
    eval_time: 10m
    exp_alerts: []
  - alertname: AmendsProcessorLagging
    eval_time: 11m
    exp_alerts:
    - exp_labels: {severity: warning}
      exp_annotations: {summary: The processors are 12000 events behind, runbook_url: docs/operations/alerts.md#respond-to-an-alert}
- name: AmendsConsoleStale
  interval: 1m
  input_series:
  - {series: amends_console_state_age_seconds, values: 0+60x9}
  alert_rule_test:
  - alertname: AmendsConsoleStale
    eval_time: 5m
    exp_alerts: []
  - alertname: AmendsConsoleStale
    eval_time: 6m
    exp_alerts:
    - exp_labels: {severity: critical}
      exp_annotations: {summary: 'The console is not up to date with Kafka, so its pages and its alerts may be wrong',
        runbook_url: docs/operations/alerts.md#respond-to-an-alert}
- name: AmendsConsoleMissing
  interval: 1m
  input_series:
  - {series: amends_console_state_age_seconds, values: 1x4 stale}
  alert_rule_test:
  - alertname: AmendsConsoleMissing
    eval_time: 7m
    exp_alerts: []
  - alertname: AmendsConsoleMissing
    eval_time: 8m
    exp_alerts:
    - exp_labels: {severity: critical}
      exp_annotations: {summary: 'No console is being scraped, so there are no alerts on lost effects', runbook_url: docs/operations/alerts.md#respond-to-an-alert}
- name: AmendsNotifierMissing
  interval: 1m
  input_series:
  - {series: 'amends_notifier_pages_waiting{sink="slack"}', values: 0x4 stale}
  alert_rule_test:
  - alertname: AmendsNotifierMissing
    eval_time: 7m
    exp_alerts: []
  - alertname: AmendsNotifierMissing
    eval_time: 8m
    exp_alerts:
    - exp_labels: {severity: critical}
      exp_annotations: {summary: 'No notifier is being scraped, so incidents may page nobody', runbook_url: docs/operations/alerts.md#respond-to-an-alert}
- name: AmendsPagesUndelivered
  interval: 1m
  input_series:
  - {series: 'amends_notifier_pages_waiting{sink="slack"}', values: 1x9}
  - {series: 'amends_notifier_failures_in_a_row{sink="slack"}', values: 0x3 1+1x5}
  - {series: 'amends_notifier_pages_waiting{sink="webhook"}', values: 9x9}
  - {series: 'amends_notifier_failures_in_a_row{sink="webhook"}', values: '0x9'}
  alert_rule_test:
  - alertname: AmendsPagesUndelivered
    eval_time: 5m
    exp_alerts: []
  - alertname: AmendsPagesUndelivered
    eval_time: 6m
    exp_alerts:
    - exp_labels: {severity: critical, sink: slack}
      exp_annotations: {summary: Pages are not reaching slack, runbook_url: docs/operations/alerts.md#delivery}
- name: Processors and two consoles raise one alert, which outlasts the consoles
  interval: 1m
  input_series:
  - {series: 'amends_incidents_open{kind="undo_failed",tool="charge",lane="payments",job="amends-console",app_kubernetes_io_component="console",container="console",namespace="n",instance="c1"}', values: 5x4 stale}
  - {series: 'amends_incidents_open{kind="undo_failed",tool="charge",lane="payments",job="amends-console",app_kubernetes_io_component="console",container="console",namespace="n",instance="c2"}', values: 5x4 stale}
  - {series: 'amends_processor_incidents_open{kind="undo_failed",tool="charge",lane="payments",job="amends",app_kubernetes_io_component="processor",container="processor",namespace="n",partition="0",instance="a"}', values: 2x7 0x2}
  - {series: 'amends_processor_incidents_open{kind="undo_failed",tool="charge",lane="payments",job="amends",app_kubernetes_io_component="processor",container="processor",namespace="n",partition="1",instance="b"}', values: 3x7 0x2}
  alert_rule_test:
  - alertname: AmendsIncidentsOpen
    eval_time: 3m
    exp_alerts:
    - exp_labels: {severity: warning, namespace: n, kind: undo_failed, tool: charge, lane: payments}
      exp_annotations: {summary: 5 open undo_failed incidents of charge, runbook_url: docs/operations/runbook.md#undo_failed}
  - alertname: AmendsIncidentsOpen
    eval_time: 5m
    exp_alerts:
    - exp_labels: {severity: warning, namespace: n, kind: undo_failed, tool: charge, lane: payments}
      exp_annotations: {summary: 5 open undo_failed incidents of charge, runbook_url: docs/operations/runbook.md#undo_failed}
  - alertname: AmendsIncidentsOpen
    eval_time: 8m
    exp_alerts: []
- name: A partition that moves counts once, and does not restart the wait
  interval: 1m
  input_series:
  - {series: 'amends_processor_dead_letters_open{lane="payments",partition="0",instance="a"}', values: 3x13 stale}
  - {series: 'amends_processor_dead_letters_open{lane="payments",partition="0",instance="b"}', values: _x15 3x5}
  - {series: 'amends_processor_dead_letters_open{lane="payments",partition="1",instance="b"}', values: _x15 1x5}
  alert_rule_test:
  - alertname: AmendsDeadLettersOpen
    eval_time: 15m
    exp_alerts:
    - exp_labels: {severity: warning, lane: payments}
      exp_annotations: {summary: 4 dead letters of lane payments are not settled, runbook_url: docs/operations/runbook.md#dead-letters}
- name: The processors alone report old incidents, waiting undos, open breakers and long pauses
  interval: 1m
  input_series:
  - {series: 'amends_processor_incident_oldest_age_seconds{kind="unknown",partition="0"}', values: 3660x250}
  - {series: 'amends_processor_incident_oldest_age_seconds{kind="unknown",partition="1"}', values: 3630x250}
  - {series: 'amends_processor_undo_oldest_waiting_seconds{lane="payments",partition="0",instance="a"}', values: 1860x250}
  - {series: 'amends_processor_undo_oldest_waiting_seconds{lane="crm",partition="0",instance="a"}', values: 9000x250}
  - {series: 'amends_processor_incidents_open{kind="paused",lane="payments",partition="all",instance="a"}', values: '0x250'}
  - {series: 'amends_processor_incidents_open{kind="paused",lane="crm",partition="all",instance="a"}', values: 1x250}
  - {series: 'amends_processor_incidents_open{kind="paused",lane="crm",partition="all",instance="b"}', values: 1x250}
  - {series: 'amends_processor_incidents_open{kind="breaker_open",tool="charge",lane="payments",partition="all"}', values: 1x250}
  - {series: amends_processor_partitions, values: 8x250}
  alert_rule_test:
  - alertname: AmendsIncidentOld
    eval_time: 1m
    exp_alerts:
    - exp_labels: {severity: critical, kind: unknown}
      exp_annotations: {summary: An incident of kind unknown has been open for 1h 1m 0s, runbook_url: docs/operations/runbook.md#unknown}
  - alertname: AmendsUndoWaiting
    eval_time: 6m
    exp_alerts:
    - exp_labels: {severity: warning, lane: payments}
      exp_annotations: {summary: An undo in lane payments has been waiting for 31m 0s, runbook_url: docs/operations/alerts.md#respond-to-an-alert}
  - alertname: AmendsBreakerOpen
    eval_time: 2m
    exp_alerts:
    - exp_labels: {severity: warning, tool: charge}
      exp_annotations: {summary: 'Undos of charge keep failing, so its circuit breaker is open', runbook_url: docs/operations/runbook.md#breaker_open}
  - alertname: AmendsPausedLong
    eval_time: 4h
    exp_alerts:
    - exp_labels: {severity: warning, lane: crm}
      exp_annotations: {summary: Undos of crm have been paused for four hours, runbook_url: docs/operations/runbook.md#paused}
  - alertname: AmendsNoProcessor
    eval_time: 5m
    exp_alerts: []
- name: Without a console, missing processors are noticed too
  interval: 1m
  input_series:
  - {series: amends_processor_partitions, values: 8 8 stale}
  alert_rule_test:
  - alertname: AmendsNoProcessor
    eval_time: 3m
    exp_alerts:
    - exp_labels: {severity: critical}
      exp_annotations: {summary: 'No processor is running, so nothing is undone and no incident opens', runbook_url: docs/operations/alerts.md#respond-to-an-alert}
