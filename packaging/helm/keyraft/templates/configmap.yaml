{{/* Without what editors on Windows add. */}}
{{- define "keyraft.recoveryKey" -}}
{{ .Values.recoveryKey | default "" | trimPrefix "\ufeff" | replace "\r" "" | trim }}
{{- end -}}

apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "keyraft.name" . }}
  {{- include "keyraft.metadata" . | nindent 2 }}
data:
  # A new group needs an answer from every peer, so a name without a pod prevents one.
  peers: {{ include "keyraft.peers" . }}{{ if .Values.groupExists }},existing-group.{{ include "keyraft.domain" . }}{{ end }}
  label: {{ quote .Values.label }}
  recovery.pem: {{ include "keyraft.recoveryKey" . | quote }}
  {{- with .Values.apply.state }}
  state.toml: {{ quote . }}
  {{- end }}
