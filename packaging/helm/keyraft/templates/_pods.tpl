{{/* What the pods of members and of jobs have in common. */}}

{{/* Arguments: the context, and the component. */}}
{{- define "keyraft.podMetadata" -}}
{{- $pods := (first .).Values.pods -}}
{{- $own := set (include "keyraft.labels" (first .) | fromYaml) "app.kubernetes.io/component" (last .) -}}
labels: {{ merge $own ($pods.labels | default dict) | toJson }}
{{- with $pods.annotations }}
annotations: {{ toJson . }}
{{- end }}
{{- end }}

{{/* Service links would add variables that begin with KEYRAFT_. */}}
{{- define "keyraft.pod" -}}
enableServiceLinks: false
automountServiceAccountToken: false
{{- range $field, $value := omit .Values.pods "labels" "annotations" }}
{{- if $value }}
{{ $field }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets: {{ toJson . }}
{{- end }}
{{- end }}

{{- define "keyraft.restricted" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{- define "keyraft.container" -}}
{{- $image := printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) -}}
image: {{ list $image .Values.image.digest | compact | join "@" | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
{{ include "keyraft.restricted" . }}
{{- end }}

{{- define "keyraft.podNameVariable" -}}
- {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
{{- end }}
