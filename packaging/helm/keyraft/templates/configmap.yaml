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
  peers: {{ include "keyraft.peers" . }}
  # Pods of release 0.3.0 read this until they are replaced.
  only-join: "true"
  label: {{ quote .Values.label }}
  recovery.pem: {{ include "keyraft.recoveryKey" . | quote }}
  {{- with .Values.apply.state }}
  state.toml: {{ quote . }}
  {{- end }}
