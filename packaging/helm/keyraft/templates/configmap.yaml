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
  peers: {{ include "keyraft.peers" . | quote }}
  label: {{ quote .Values.label }}
  recovery.pem: {{ include "keyraft.recoveryKey" . | quote }}
{{- with .Values.apply.state }}
# `keyraft apply` gets the bytes of the file, whatever its encoding is.
binaryData:
  state.toml: {{ b64enc . | quote }}
{{- end }}
