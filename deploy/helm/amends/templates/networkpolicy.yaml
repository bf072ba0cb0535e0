{{- if .Values.networkPolicy.enabled }}
{{- $root := . }}
{{- $parts := dict "processor" .Values.networkPolicy.processorsTo "compensator" .Values.networkPolicy.compensatorsTo "topics" .Values.networkPolicy.processorsTo }}
{{- if .Values.notifier.secrets }}
{{- $_ := set $parts "notifier" .Values.networkPolicy.notifierTo }}
{{- end }}
{{- if include "amends.hasConsole" . }}
{{- $_ := set $parts "console" .Values.networkPolicy.consoleTo }}
{{- end }}
{{- if include "amends.hasGateway" . }}
{{- $_ := set $parts "gateway" .Values.networkPolicy.gatewayTo }}
{{- end }}
{{- range $component, $to := $parts }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "amends.fullname" $root }}-{{ $component }}
  labels:
    {{- include "amends.labels" $root | nindent 4 }}
    app.kubernetes.io/component: {{ $component }}
  {{- if and (eq $component "topics") (eq $root.Values.topics.create "hook") }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation
  {{- end }}
spec:
  podSelector:
    matchLabels:
      {{- include "amends.selector" (dict "root" $root "component" $component) | nindent 6 }}
  policyTypes: [Ingress, Egress]
  ingress:
    {{- if ne $component "topics" }}
    - ports:
        - {port: health, protocol: TCP}
      {{- $from := $root.Values.networkPolicy.metricsFrom }}
      {{- if eq $component "console" }}
      {{- $from = $root.Values.networkPolicy.consoleFrom }}
      {{- else if eq $component "gateway" }}
      {{- $from = $root.Values.networkPolicy.gatewayFrom }}
      {{- end }}
      {{- with $from }}
      from:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- else }} []
    {{- end }}
  egress:
    - ports:
        - {port: 53, protocol: UDP}
        - {port: 53, protocol: TCP}
    {{- with $to }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end }}
{{- end }}
