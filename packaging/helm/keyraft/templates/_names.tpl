{{- define "keyraft.name" -}}
{{ .Release.Name }}{{ if not (contains "keyraft" .Release.Name) }}-keyraft{{ end }}
{{- end }}

{{- define "keyraft.secretName" -}}
{{ .Values.secretName | default (include "keyraft.name" .) | quote }}
{{- end }}

{{/* The domain in which each member has the name of its pod. */}}
{{- define "keyraft.domain" -}}
{{ include "keyraft.name" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "keyraft.peers" -}}
{{- range until (int .Values.replicas) -}}
{{ if . }},{{ end }}{{ include "keyraft.name" $ }}-{{ . }}.{{ include "keyraft.domain" $ }}
{{- end }}
{{- end }}

{{/* Without a version, so that a new chart alone restarts no member. */}}
{{- define "keyraft.labels" -}}
app.kubernetes.io/name: keyraft
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* The disruption budget must not count the pods of jobs. */}}
{{- define "keyraft.memberLabels" -}}
{{ include "keyraft.labels" . }}
app.kubernetes.io/component: member
{{- end }}

{{- define "keyraft.metadata" -}}
namespace: {{ .Release.Namespace | quote }}
labels:
  {{- include "keyraft.labels" . | nindent 2 }}
  app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}
