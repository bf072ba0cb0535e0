{{- if include "amends.hasGateway" . }}
{{- $own := .Values.gateway }}
{{- $name := printf "%s-gateway" (include "amends.fullname" .) }}
{{- $selector := include "amends.selector" (dict "root" . "component" "gateway") }}
{{- $mounted := dict "root" . "own" $own "kafka" $own.kafka "stores" (list "registry" "signing") }}
{{- /* `helm upgrade --reuse-values` keeps the defaults of an older chart, which lack all of the gateway's values. */}}
{{- $replicas := int ($own.replicas | default 2) }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels:
    {{- include "amends.labels" . | nindent 4 }}
    app.kubernetes.io/component: gateway
spec:
  replicas: {{ $replicas }}
  strategy:
    type: RollingUpdate
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  selector:
    matchLabels:
      {{- $selector | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "amends.labels" . | nindent 8 }}
        app.kubernetes.io/component: gateway
      {{- include "amends.podMetadata" $own | nindent 6 }}
    spec:
      {{- include "amends.pod" (dict "root" . "own" $own) | nindent 6 }}
      {{- include "amends.spread" (dict "constraints" $own.topologySpreadConstraints "selector" $selector) | nindent 6 }}
      # A stopping gateway gives requests 10 seconds, and takes up to 5 more to leave its tasks to the other replicas.
      terminationGracePeriodSeconds: 30
      containers:
        - name: gateway
          image: {{ include "amends.image" (dict "root" .) | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [gateway]
          env:
            {{- include "amends.gatewayEnv" (dict "root" $ "own" $own) | include "amends.uniqueEnv" | nindent 12 }}
          ports:
            - name: health
              containerPort: {{ .Values.health.port }}
          {{- include "amends.probes" (dict "startupSeconds" 120 "readiness" "/readyz") | nindent 10 }}
          {{- include "amends.containerSecurity" . | nindent 10 }}
          resources:
            {{- toYaml ($own.resources | default dict) | nindent 12 }}
          {{- include "amends.mounts" $mounted | nindent 10 }}
      {{- include "amends.volumes" $mounted | nindent 6 }}
{{- if gt $replicas 1 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels:
    {{- include "amends.labels" . | nindent 4 }}
    app.kubernetes.io/component: gateway
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- $selector | nindent 6 }}
{{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels:
    {{- include "amends.labels" . | nindent 4 }}
    app.kubernetes.io/component: gateway
spec:
  # Replicas that get a task's requests in turn keep taking it from each other, until it is rolled back.
  sessionAffinity: ClientIP
  selector:
    {{- $selector | nindent 4 }}
  ports:
    - name: http
      port: 80
      targetPort: health
{{- end }}

{{- define "amends.gatewayEnv" -}}
{{- $own := .own }}
{{- with .root }}
{{- include "amends.env" (dict "root" . "kafka" $own.kafka) | nindent 0 }}
{{- include "amends.registryEnv" . | nindent 0 }}
{{- include "amends.signingEnv" . | nindent 0 }}
- name: AMENDS_GATEWAY__HOST
  value: {{ include "amends.healthHost" . | quote }}
- name: AMENDS_GATEWAY__PORT
  value: {{ .Values.health.port | quote }}
- name: AMENDS_GATEWAY__TOKEN
  valueFrom:
    secretKeyRef:
      name: {{ $own.tokenSecret.name }}
      key: {{ $own.tokenSecret.key | default "token" }}
{{- include "amends.settings" (dict "section" "GATEWAY" "settings" $own.settings) | nindent 0 }}
{{- include "amends.settings" (dict "section" "PRODUCER" "settings" $own.producerSettings) | nindent 0 }}
{{- with $own.extraEnv }}
{{- toYaml . | nindent 0 }}
{{- end }}
{{- end }}
{{- end }}
