{{- if ne .Values.topics.create "none" }}
{{- $name := printf "%s-topics" (include "amends.fullname" .) }}
{{- $own := deepCopy .Values.topics }}
{{- if and (eq $own.create "hook") .Values.serviceAccount.create (not $own.serviceAccountName) }}
{{- $_ := set $own "serviceAccountName" $name }}
# A hook runs before the release's service account exists, so the Job gets its own, with the same annotations.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels:
    {{- include "amends.labels" . | nindent 4 }}
    app.kubernetes.io/component: topics
  annotations:
    {{- $hook := dict "helm.sh/hook" "pre-install,pre-upgrade" "helm.sh/hook-weight" "-1" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
    {{- toYaml (merge $hook (.Values.serviceAccount.annotations | default dict)) | nindent 4 }}
automountServiceAccountToken: false
---
{{- end }}
# Creates missing topics and never changes existing ones. If a topic is misconfigured, the Job fails and logs why.
apiVersion: batch/v1
kind: Job
metadata:
  {{- if eq .Values.topics.create "hook" }}
  name: {{ $name }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
  {{- else }}
  # Jobs are immutable, so each revision gets its own.
  name: {{ $name }}-{{ .Release.Revision }}
  {{- end }}
  labels:
    {{- include "amends.labels" . | nindent 4 }}
    app.kubernetes.io/component: topics
spec:
  backoffLimit: 3
  activeDeadlineSeconds: 300
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels:
        {{- include "amends.labels" . | nindent 8 }}
        app.kubernetes.io/component: topics
      {{- include "amends.podMetadata" $own | nindent 6 }}
    spec:
      restartPolicy: Never
      {{- include "amends.pod" (dict "root" . "own" $own) | nindent 6 }}
      containers:
        - name: topics
          image: {{ include "amends.image" (dict "root" .) | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [topics, create]
          env:
            {{- include "amends.topicsEnv" (dict "root" $ "own" $own) | include "amends.uniqueEnv" | nindent 12 }}
          {{- include "amends.containerSecurity" . | nindent 10 }}
          resources:
            {{- toYaml .Values.topics.resources | nindent 12 }}
          {{- include "amends.mounts" (dict "root" . "own" $own "kafka" $own.kafka) | nindent 10 }}
      {{- include "amends.volumes" (dict "root" . "own" $own "kafka" $own.kafka) | nindent 6 }}
{{- end }}

{{- define "amends.topicsEnv" -}}
{{- $own := .own }}
{{- with .root }}
{{- include "amends.env" (dict "root" . "kafka" $own.kafka) | nindent 0 }}
{{- with $own.extraEnv }}
{{- toYaml . | nindent 0 }}
{{- end }}
{{- end }}
{{- end }}
