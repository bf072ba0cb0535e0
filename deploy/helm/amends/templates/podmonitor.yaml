{{- if .Values.podMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "amends.fullname" . }}
  labels:
    {{- include "amends.labels" . | nindent 4 }}
    {{- with .Values.podMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  podTargetLabels: [app.kubernetes.io/instance, app.kubernetes.io/component, amends/lane]
  selector:
    matchLabels:
      app.kubernetes.io/name: {{ include "amends.name" . }}
      app.kubernetes.io/instance: {{ .Release.Name }}
    matchExpressions:
      - {key: app.kubernetes.io/component, operator: In, values: [processor, compensator, notifier, gateway]}
  podMetricsEndpoints:
    - port: health
      path: /metrics
      interval: {{ .Values.podMonitor.interval }}
{{- $token := .Values.podMonitor.consoleTokenSecret }}
{{- if include "amends.hasConsole" . }}
{{- if not (or $token.name .Values.console.settings.public_metrics) }}
{{- fail "Prometheus cannot read the console's metrics: set podMonitor.consoleTokenSecret or console.settings.public_metrics" }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "amends.fullname" . }}-console
  labels:
    {{- include "amends.labels" . | nindent 4 }}
    {{- with .Values.podMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  podTargetLabels: [app.kubernetes.io/instance, app.kubernetes.io/component]
  selector:
    matchLabels:
      {{- include "amends.selector" (dict "root" . "component" "console") | nindent 6 }}
  podMetricsEndpoints:
    - port: health
      path: /metrics
      interval: {{ .Values.podMonitor.interval }}
      {{- if $token.name }}
      authorization:
        credentials:
          name: {{ $token.name }}
          key: {{ $token.key }}
      {{- end }}
{{- end }}
{{- end }}
