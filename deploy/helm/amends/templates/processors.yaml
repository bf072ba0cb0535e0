{{- if .Values.processors.enabled }}
{{- $own := .Values.processors }}
{{- $name := printf "%s-processor" (include "amends.fullname" .) }}
{{- $selector := include "amends.selector" (dict "root" . "component" "processor") }}
# A StatefulSet is used only for its stable pod names: a processor that returns within its session timeout keeps its
# partitions without a rebalance. Closed workflows go to temporary files in the emptyDir at /tmp.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels:
    {{- include "amends.labels" . | nindent 4 }}
    app.kubernetes.io/component: processor
spec:
  replicas: {{ $own.replicas }}
  serviceName: {{ $name }}
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- $selector | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "amends.labels" . | nindent 8 }}
        app.kubernetes.io/component: processor
      {{- include "amends.podMetadata" $own | nindent 6 }}
    spec:
      {{- include "amends.pod" (dict "root" . "own" $own) | nindent 6 }}
      {{- include "amends.spread" (dict "constraints" $own.topologySpreadConstraints "selector" $selector) | nindent 6 }}
      terminationGracePeriodSeconds: {{ $own.terminationGracePeriodSeconds | int64 }}
      containers:
        - name: processor
          image: {{ include "amends.image" (dict "root" .) | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - processor
            {{- if $own.refold }}
            - --refold
            {{- end }}
          env:
            {{- include "amends.processorEnv" (dict "root" $ "own" $own) | include "amends.uniqueEnv" | nindent 12 }}
          ports:
            - name: health
              containerPort: {{ .Values.health.port }}
          {{- include "amends.probes" (dict "startupSeconds" $own.startupSeconds) | nindent 10 }}
          {{- include "amends.containerSecurity" . | nindent 10 }}
          resources:
            {{- toYaml $own.resources | nindent 12 }}
          {{- include "amends.mounts" (dict "root" . "own" $own "kafka" $own.kafka "stores" (list "registry" "signing")) | nindent 10 }}
      {{- include "amends.volumes" (dict "root" . "own" $own "kafka" $own.kafka "stores" (list "registry" "signing")) | nindent 6 }}
---
# The headless Service that the StatefulSet requires. No component connects to it.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels:
    {{- include "amends.labels" . | nindent 4 }}
    app.kubernetes.io/component: processor
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- $selector | nindent 4 }}
  ports:
    - name: health
      port: {{ .Values.health.port }}
      targetPort: health
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels:
    {{- include "amends.labels" . | nindent 4 }}
    app.kubernetes.io/component: processor
spec:
  maxUnavailable: {{ $own.maxUnavailable }}
  selector:
    matchLabels:
      {{- $selector | nindent 6 }}
{{- end }}

{{- define "amends.processorEnv" -}}
{{- $own := .own }}
{{- with .root }}
{{- include "amends.env" (dict "root" . "kafka" $own.kafka) | nindent 0 }}
{{- include "amends.registryEnv" . | nindent 0 }}
{{- include "amends.signingEnv" . | nindent 0 }}
- name: AMENDS_PROCESSOR__APPLICATION_ID
  value: {{ $own.applicationId | quote }}
- name: AMENDS_PROCESSOR__INSTANCE_ID
  valueFrom:
    fieldRef:
      fieldPath: metadata.name
- name: AMENDS_PROCESSOR__SESSION_TIMEOUT_MS
  value: {{ $own.sessionTimeoutMs | int64 | quote }}
- name: AMENDS_PROCESSOR__HEALTH_HOST
  value: {{ include "amends.healthHost" . | quote }}
- name: AMENDS_PROCESSOR__HEALTH_PORT
  value: {{ .Values.health.port | quote }}
{{- include "amends.settings" (dict "section" "PROCESSOR" "settings" $own.settings) | nindent 0 }}
{{- with $own.extraEnv }}
{{- toYaml . | nindent 0 }}
{{- end }}
{{- end }}
{{- end }}
