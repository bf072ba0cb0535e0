{{- if include "amends.hasConsole" . }}
{{- $own := .Values.console }}
{{- $name := printf "%s-console" (include "amends.fullname" .) }}
{{- $selector := include "amends.selector" (dict "root" . "component" "console") }}
{{- $mounted := dict "root" . "own" $own "kafka" $own.kafka "stores" (list "registry" "signing" "console") }}
{{- if and .Values.signing.trustSecret.name (not .Values.signing.keySecret.name) }}
{{- fail "signing.keySecret is required, because the processors would ignore the console's unsigned decisions" }}
{{- end }}
{{- /* `helm upgrade --reuse-values` keeps the defaults of an older chart, which lack these values. */}}
{{- $replicas := int ($own.replicas | default 1) }}
{{- $shared := ($own.databaseSecret | default dict).name }}
{{- if and (gt $replicas 1) (not $shared) }}
{{- fail "console.replicas is above 1, but only one process can use a SQLite file: set console.databaseSecret to a Secret with a PostgreSQL URL" }}
{{- end }}
{{- if and $shared $own.existingClaim }}
{{- fail "console.existingClaim is for SQLite, and console.databaseSecret for PostgreSQL: remove one" }}
{{- end }}
{{- $hosts := list $name (printf "%s.%s" $name .Release.Namespace) (printf "%s.%s.svc" $name .Release.Namespace) (printf "%s.%s.svc.cluster.local" $name .Release.Namespace) }}
{{- with $own.settings.allowed_hosts }}
{{- $hosts = append $hosts . }}
{{- end }}
{{- /* The console needs the processors' grace period. */}}
{{- $grace := pick (.Values.processors.settings | default dict) "grace_ms" }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels:
    {{- include "amends.labels" . | nindent 4 }}
    app.kubernetes.io/component: console
spec:
  replicas: {{ $replicas }}
  {{- if $shared }}
  strategy:
    type: RollingUpdate
    rollingUpdate: {maxUnavailable: 0, maxSurge: 1}
  {{- else }}
  # Only one process can use the SQLite file.
  strategy: {type: Recreate}
  {{- end }}
  selector:
    matchLabels:
      {{- $selector | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "amends.labels" . | nindent 8 }}
        app.kubernetes.io/component: console
      {{- include "amends.podMetadata" $own | nindent 6 }}
    spec:
      {{- include "amends.pod" (dict "root" . "own" $own) | nindent 6 }}
      {{- if $shared }}
      {{- include "amends.spread" (dict "constraints" $own.topologySpreadConstraints "selector" $selector) | nindent 6 }}
      # A stopping console gives requests 20 seconds, and then hands its partitions over.
      terminationGracePeriodSeconds: 45
      {{- end }}
      containers:
        - name: console
          image: {{ include "amends.image" (dict "root" .) | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [console]
          env:
            {{- include "amends.consoleEnv" (dict "root" $ "grace" $grace "hosts" $hosts "own" $own "shared" $shared) | include "amends.uniqueEnv" | nindent 12 }}
          ports:
            - name: health
              containerPort: {{ .Values.health.port }}
          {{- /* The pod stays ready without Kafka, so that operators can still see the last state. */}}
          {{- include "amends.probes" (dict "startupSeconds" 120 "readiness" "/livez") | nindent 10 }}
          {{- include "amends.containerSecurity" . | nindent 10 }}
          resources:
            {{- toYaml $own.resources | nindent 12 }}
          {{- include "amends.mounts" $mounted | nindent 10 }}
          {{- if not $shared }}
            - name: database
              mountPath: /var/lib/amends
          {{- else if $own.settings.generate_login_token }}
            - name: login-token
              mountPath: /app/.amends
          {{- end }}
      {{- include "amends.volumes" $mounted | nindent 6 }}
      {{- if not $shared }}
        - name: database
          {{- if $own.existingClaim }}
          persistentVolumeClaim:
            claimName: {{ $own.existingClaim }}
          {{- else }}
          emptyDir: {}
          {{- end }}
      {{- else if $own.settings.generate_login_token }}
        - name: login-token
          emptyDir: {}
      {{- end }}
{{- if gt $replicas 1 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels:
    {{- include "amends.labels" . | nindent 4 }}
    app.kubernetes.io/component: console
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
    app.kubernetes.io/component: console
spec:
  selector:
    {{- $selector | nindent 4 }}
  ports:
    - name: http
      port: 80
      targetPort: health
{{- end }}

{{- define "amends.consoleEnv" -}}
{{- $grace := .grace }}
{{- $hosts := .hosts }}
{{- $own := .own }}
{{- $shared := .shared }}
{{- with .root }}
{{- include "amends.env" (dict "root" . "kafka" $own.kafka) | nindent 0 }}
{{- include "amends.registryEnv" . | nindent 0 }}
{{- include "amends.signingEnv" . | nindent 0 }}
{{- if .Values.signing.keySecret.name }}
- name: AMENDS_SIGNING__KEY_FILE
  value: /etc/amends/signing-key/{{ .Values.signing.keySecret.key }}
{{- end }}
- name: AMENDS_PROCESSOR__APPLICATION_ID
  value: {{ .Values.processors.applicationId | quote }}
{{- include "amends.settings" (dict "section" "PROCESSOR" "settings" $grace) | nindent 0 }}
- name: AMENDS_CONSOLE__HOST
  value: {{ include "amends.healthHost" . | quote }}
- name: AMENDS_CONSOLE__PORT
  value: {{ .Values.health.port | quote }}
- name: AMENDS_CONSOLE__DATABASE
  {{- if $shared }}
  valueFrom:
    secretKeyRef:
      name: {{ $own.databaseSecret.name }}
      key: {{ $own.databaseSecret.key | default "url" }}
  {{- else }}
  value: /var/lib/amends/console.db
  {{- end }}
- name: AMENDS_CONSOLE__ALLOWED_HOSTS
  value: {{ join "," $hosts | quote }}
{{- if $own.tokensSecret.name }}
- name: AMENDS_CONSOLE__TOKENS_FILE
  value: /etc/amends/console-tokens/{{ $own.tokensSecret.key }}
{{- end }}
{{- range $setting, $secret := $own.secrets }}
- name: AMENDS_CONSOLE__{{ $setting | upper }}
  valueFrom:
    secretKeyRef:
      name: {{ $secret.name }}
      key: {{ $secret.key }}
{{- end }}
{{- include "amends.settings" (dict "section" "CONSOLE" "settings" (omit $own.settings "allowed_hosts")) | nindent 0 }}
{{- with $own.extraEnv }}
{{- toYaml . | nindent 0 }}
{{- end }}
{{- end }}
{{- end }}
