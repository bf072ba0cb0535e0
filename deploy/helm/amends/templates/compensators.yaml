{{- $root := . }}
{{- range $lane, $given := .Values.compensators }}
{{- $own := mergeOverwrite (deepCopy $root.Values.compensatorDefaults) (deepCopy ($given | default dict)) }}
{{- $name := printf "%s-undo-%s" (include "amends.fullname" $root) ($lane | lower | replace "." "-" | replace "_" "-") | trunc 63 | trimSuffix "-" }}
{{- $selector := include "amends.selector" (dict "root" $root "component" "compensator" "lane" $lane) }}
{{- if not (include "amends.hasHandlers" $own) }}
{{- fail (printf "compensators.%s.modules is required: list the modules that declare the lane's tools, or set its connections in settings, env or envFrom" $lane) }}
{{- end }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels:
    {{- include "amends.labels" $root | nindent 4 }}
    app.kubernetes.io/component: compensator
    amends/lane: {{ $lane | quote }}
spec:
  replicas: {{ $own.replicas }}
  strategy:
    type: RollingUpdate
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  selector:
    matchLabels:
      {{- $selector | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "amends.labels" $root | nindent 8 }}
        app.kubernetes.io/component: compensator
        amends/lane: {{ $lane | quote }}
      {{- include "amends.podMetadata" $own | nindent 6 }}
    spec:
      {{- include "amends.pod" (dict "root" $root "own" $own) | nindent 6 }}
      {{- include "amends.spread" (dict "constraints" $own.topologySpreadConstraints "selector" $selector) | nindent 6 }}
      # Running undos get drainMs to finish. The extra 15 seconds are for leaving the consumer group.
      terminationGracePeriodSeconds: {{ add 15 (div (int64 $own.drainMs) 1000) }}
      containers:
        - name: compensator
          image: {{ include "amends.image" (dict "root" $root "own" $own.image) | quote }}
          imagePullPolicy: {{ $root.Values.image.pullPolicy }}
          args:
            - compensator
            {{- range $own.modules }}
            - {{ . | quote }}
            {{- end }}
            - --lane
            - {{ $lane | quote }}
          env:
            {{- include "amends.compensatorEnv" (dict "root" $ "own" $own) | include "amends.uniqueEnv" | nindent 12 }}
          {{- with $own.envFrom }}
          envFrom:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          ports:
            - name: health
              containerPort: {{ $root.Values.health.port }}
          {{- include "amends.probes" (dict "startupSeconds" 120) | nindent 10 }}
          {{- include "amends.containerSecurity" $root | nindent 10 }}
          resources:
            {{- toYaml $own.resources | nindent 12 }}
          {{- include "amends.mounts" (dict "root" $root "own" $own "kafka" $own.kafka "stores" (list "registry" "redis" "signing")) | nindent 10 }}
      {{- include "amends.volumes" (dict "root" $root "own" $own "kafka" $own.kafka "stores" (list "registry" "redis" "signing")) | nindent 6 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels:
    {{- include "amends.labels" $root | nindent 4 }}
    app.kubernetes.io/component: compensator
    amends/lane: {{ $lane | quote }}
spec:
  maxUnavailable: {{ $own.maxUnavailable }}
  selector:
    matchLabels:
      {{- $selector | nindent 6 }}
{{- end }}

{{- define "amends.compensatorEnv" -}}
{{- $own := .own }}
{{- with .root }}
{{- include "amends.env" (dict "root" . "kafka" $own.kafka) | nindent 0 }}
{{- include "amends.registryEnv" . | nindent 0 }}
{{- include "amends.signingEnv" . | nindent 0 }}
{{- include "amends.redisEnv" . | nindent 0 }}
- name: AMENDS_COMPENSATOR__PROCESSES
  value: {{ $own.processes | int64 | quote }}
- name: AMENDS_COMPENSATOR__DRAIN_MS
  value: {{ $own.drainMs | int64 | quote }}
- name: AMENDS_COMPENSATOR__STALL_MS
  value: {{ $own.stallMs | int64 | quote }}
- name: AMENDS_COMPENSATOR__HEALTH_HOST
  value: {{ include "amends.healthHost" . | quote }}
- name: AMENDS_COMPENSATOR__HEALTH_PORT
  value: {{ .Values.health.port | quote }}
{{- include "amends.settings" (dict "section" "COMPENSATOR" "settings" $own.settings) | nindent 0 }}
{{- with $own.env }}
{{- toYaml . | nindent 0 }}
{{- end }}
{{- end }}
{{- end }}
