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
  only-join: {{ quote .Values.groupExists }}
  label: {{ quote .Values.label }}
  recovery.pem: {{ include "keyraft.recoveryKey" . | quote }}
  {{- with .Values.apply.state }}
  state.toml: {{ quote . }}
  {{- end }}
