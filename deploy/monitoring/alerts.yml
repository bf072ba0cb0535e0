# Prometheus alert rules for amends. See docs/operations/alerts.md.
#
# Each runbook_url is a path in the amends repository. To make it a link, set the external label amends_docs_url to the
# address of your copy, ending in a slash. The rules keep the scrape's `namespace` and any labels of your own, so several
# installations alert separately.
#
# A rule that both the consoles and the processors can trigger drops the labels that tell them apart, including `job`,
# so it fires once. `last_over_time` keeps a partition's series while the partition moves to another processor.
#
# One cause has one alert at a time. AmendsIncidentOld replaces AmendsIncidentsOpen after an hour, and
# AmendsDeadLettersOpen is silent while either of them covers its lane.
groups:
  - name: amends-incidents
    rules:
      - alert: AmendsIncidentsOpen
        expr: >-
          max without (instance, pod, job, container, endpoint, app_kubernetes_io_component) (
            amends_incidents_open{kind!~"approval|paused|blocked|breaker_open|child_waits"}
            or sum without (partition) (max without (instance, pod) (
              last_over_time(amends_processor_incidents_open{kind!~"approval|paused|blocked|breaker_open|child_waits"}[3m])
            ))
          ) > 0
          unless max without (instance, pod, job, container, endpoint, app_kubernetes_io_component) (
            amends_incident_oldest_age_seconds
            or max without (partition) (last_over_time(amends_processor_incident_oldest_age_seconds[3m]))
          ) > 3600
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} open {{ $labels.kind }} incidents{{ with $labels.tool }} of {{ . }}{{ end }}'
          runbook_url: '{{ $externalLabels.amends_docs_url }}docs/operations/runbook.md#{{ $labels.kind }}'
      - alert: AmendsParentStalled
        expr: max without (instance, pod) (amends_parents_stalled) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} child workflows hold up their parents, but have no incident of their own'
          runbook_url: '{{ $externalLabels.amends_docs_url }}docs/operations/runbook.md#child_waits'
      # Waiting parents are left out only if a console has lately seen that each of their children has an incident.
      - alert: AmendsIncidentOld
        expr: >-
          max without (instance, pod, job, container, endpoint, app_kubernetes_io_component) (
            amends_incident_oldest_age_seconds{kind!~"approval|paused|blocked"}
            or max without (partition) (last_over_time(amends_processor_incident_oldest_age_seconds{kind!~"approval|paused|blocked"}[3m]))
          ) > 3600
          unless ignoring (tool, lane) max without (instance, pod, job, container, endpoint, app_kubernetes_io_component) (
            min_over_time(amends_parents_stalled[15m])
          ) == 0
        labels: {severity: critical}
        annotations:
          summary: 'An incident of kind {{ $labels.kind }} has been open for {{ $value | humanizeDuration }}'
          runbook_url: '{{ $externalLabels.amends_docs_url }}docs/operations/runbook.md#{{ $labels.kind }}'
      - alert: AmendsBreakerOpen
        expr: >-
          max without (instance, pod, job, container, endpoint, app_kubernetes_io_component) (
            amends_breakers_open
            or max without (partition, kind, lane) (last_over_time(amends_processor_incidents_open{kind="breaker_open"}[3m]))
          ) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'Undos of {{ $labels.tool }} keep failing, so its circuit breaker is open'
          runbook_url: '{{ $externalLabels.amends_docs_url }}docs/operations/runbook.md#breaker_open'
      - alert: AmendsDeadLettersOpen
        expr: >-
          max without (instance, pod, job, container, endpoint, app_kubernetes_io_component) (
            amends_dead_letters_open
            or sum without (partition) (max without (instance, pod) (
              last_over_time(amends_processor_dead_letters_open[3m])
            ))
          ) > 0
          unless max without (instance, pod, job, container, endpoint, app_kubernetes_io_component, partition, kind, tool) (
            amends_incidents_open{kind=~"undo_failed|changed_since"}
            or last_over_time(amends_processor_incidents_open{kind=~"undo_failed|changed_since"}[3m])
          ) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} dead letters of lane {{ $labels.lane }} are not settled'
          runbook_url: '{{ $externalLabels.amends_docs_url }}docs/operations/runbook.md#dead-letters'
      - alert: AmendsDecisionUnverified
        expr: sum without (instance, pod) (increase(amends_processor_unverified_decisions_total[10m])) > 0
        labels: {severity: critical}
        annotations:
          summary: A processor ignored an unsigned or forged decision
          runbook_url: '{{ $externalLabels.amends_docs_url }}docs/operations/runbook.md#unverified_decision'

  - name: amends-undos
    rules:
      - alert: AmendsLaneUnserved
        expr: max without (instance, pod) (amends_lane_consumers == 0 and amends_lane_lag_records > 0)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'Commands are waiting in lane {{ $labels.lane }}, which has no compensator'
          runbook_url: '{{ $externalLabels.amends_docs_url }}docs/operations/runbook.md#lane_unserved'
      - alert: AmendsEffectLost
        expr: max without (instance, pod) (amends_effects_lost) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'The undo of a {{ $labels.tool }} in {{ $labels.undone_by }} conflicts with workflow {{ $labels.workflow }}'
          runbook_url: '{{ $externalLabels.amends_docs_url }}docs/operations/alerts.md#lost-effects'
      - alert: AmendsUndoWaiting
        expr: >-
          max without (instance, pod, job, container, endpoint, app_kubernetes_io_component) (
            (amends_undo_oldest_waiting_seconds unless amends_lane_paused)
            or (
              max without (instance, pod, partition) (last_over_time(amends_processor_undo_oldest_waiting_seconds[3m]))
              unless max without (instance, pod, partition, kind, tool) (
                last_over_time(amends_processor_incidents_open{kind="paused"}[3m])
              ) > 0
            )
          ) > 1800
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'An undo in lane {{ $labels.lane }} has been waiting for {{ $value | humanizeDuration }}'
          runbook_url: '{{ $externalLabels.amends_docs_url }}docs/operations/alerts.md#respond-to-an-alert'
      - alert: AmendsPausedLong
        expr: >-
          max without (instance, pod, job, container, endpoint, app_kubernetes_io_component) (
            amends_lane_paused or amends_tool_paused
            or max without (partition, kind) (last_over_time(amends_processor_incidents_open{kind="paused"}[3m]))
          ) > 0
        for: 4h
        labels: {severity: warning}
        annotations:
          summary: 'Undos of {{ $labels.lane }}{{ $labels.tool }} have been paused for four hours'
          runbook_url: '{{ $externalLabels.amends_docs_url }}docs/operations/runbook.md#paused'

  - name: amends-components
    rules:
      - alert: AmendsNoProcessor
        expr: >-
          max without (instance, pod) (amends_ledger_consumers) == 0
          or absent(amends_ledger_consumers) and absent(amends_processor_partitions)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: No processor is running, so nothing is undone and no incident opens
          runbook_url: '{{ $externalLabels.amends_docs_url }}docs/operations/alerts.md#respond-to-an-alert'
      - alert: AmendsProcessorLagging
        expr: sum without (instance, pod) (amends_processor_lag_facts) > 10000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'The processors are {{ $value }} events behind'
          runbook_url: '{{ $externalLabels.amends_docs_url }}docs/operations/alerts.md#respond-to-an-alert'
      - alert: AmendsConsoleStale
        expr: amends_console_state_age_seconds > 120
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: The console is not up to date with Kafka, so its pages and its alerts may be wrong
          runbook_url: '{{ $externalLabels.amends_docs_url }}docs/operations/alerts.md#respond-to-an-alert'
      - alert: AmendsConsoleMissing
        expr: absent(amends_console_state_age_seconds)
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: No console is being scraped, so there are no alerts on lost effects
          runbook_url: '{{ $externalLabels.amends_docs_url }}docs/operations/alerts.md#respond-to-an-alert'
      - alert: AmendsNotifierMissing
        expr: absent(amends_notifier_pages_waiting)
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: No notifier is being scraped, so incidents may page nobody
          runbook_url: '{{ $externalLabels.amends_docs_url }}docs/operations/alerts.md#respond-to-an-alert'
      - alert: AmendsPagesUndelivered
        expr: >-
          amends_notifier_pages_waiting > 0 and amends_notifier_failures_in_a_row > 0
          or amends_notifier_pages_refused > 0
          or amends_notifier_incidents_unreadable > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: 'Pages are not reaching {{ $labels.sink }}'
          runbook_url: '{{ $externalLabels.amends_docs_url }}docs/operations/alerts.md#delivery'
