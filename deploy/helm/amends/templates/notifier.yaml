{{- if .Values.notifier.secrets }}
{{- $own := .Values.notifier }}
{{- $selector := include "amends.selector" (dict "root" . "component" "notifier") }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "amends.fullname" . }}-notifier
  labels:
    {{- include "amends.labels" . | nindent 4 }}
    app.kubernetes.io/component: notifier
spec:
  # A single replica keeps to the sinks' rate limits. The pod is not ready while a sink is down, which would block a
  # rolling update, so the strategy is Recreate.
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels:
      {{- $selector | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "amends.labels" . | nindent 8 }}
        app.kubernetes.io/component: notifier
      {{- include "amends.podMetadata" $own | nindent 6 }}
    spec:
      {{- include "amends.pod" (dict "root" . "own" $own) | nindent 6 }}
      # Long enough to finish the slowest request and record it. A notifier killed in between would resend the page.
      terminationGracePeriodSeconds: 90
      containers:
        - name: notifier
          image: {{ include "amends.image" (dict "root" .) | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [notifier]
          env:
            {{- include "amends.notifierEnv" (dict "root" $ "own" $own) | include "amends.uniqueEnv" | nindent 12 }}
          ports:
            - name: health
              containerPort: {{ .Values.health.port }}
          {{- include "amends.probes" (dict "startupSeconds" 120) | nindent 10 }}
          {{- include "amends.containerSecurity" . | nindent 10 }}
          resources:
            {{- toYaml $own.resources | nindent 12 }}
          {{- include "amends.mounts" (dict "root" . "own" $own "kafka" $own.kafka "stores" (list "registry" "signing")) | nindent 10 }}
      {{- include "amends.volumes" (dict "root" . "own" $own "kafka" $own.kafka "stores" (list "registry" "signing")) | nindent 6 }}
{{- end }}

{{- define "amends.notifierEnv" -}}
{{- $own := .own }}
{{- with .root }}
{{- include "amends.env" (dict "root" . "kafka" $own.kafka) | nindent 0 }}
{{- include "amends.registryEnv" . | nindent 0 }}
{{- include "amends.signingEnv" . | nindent 0 }}
- name: AMENDS_NOTIFIER__HEALTH_HOST
  value: {{ include "amends.healthHost" . | quote }}
- name: AMENDS_NOTIFIER__HEALTH_PORT
  value: {{ .Values.health.port | quote }}
{{- range $name, $secret := $own.secrets }}
- name: AMENDS_NOTIFIER__{{ $name | upper }}
  valueFrom:
    secretKeyRef:
      name: {{ $secret.name }}
      key: {{ $secret.key }}
{{- end }}
{{- $links := dict }}
{{- with .Values.console.settings.public_url }}
{{- $links = dict "console_url" . }}
{{- end }}
{{- include "amends.settings" (dict "section" "NOTIFIER" "settings" (mergeOverwrite $links $own.settings)) | nindent 0 }}
{{- with $own.extraEnv }}
{{- toYaml . | nindent 0 }}
{{- end }}
{{- end }}
{{- end }}
