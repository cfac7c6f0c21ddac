{{/* An upgrade with --reuse-values lacks the defaults that are newer than its release, so the templates have them too. */}}
{{- define "keyraft.backsUp" -}}
{{ if ne (toString .Values.backup.enabled) "false" }}true{{ end }}
{{- end }}

{{/* The name of the chart's own claim for backups, if it needs one. */}}
{{- define "keyraft.ownClaim" -}}
{{- if and (include "keyraft.backsUp" .) (not .Values.backup.claimName) (not .Values.backup.upload) -}}
{{ include "keyraft.name" . }}-backups
{{- end -}}
{{- end }}

{{/* Many storage classes bind a claim only for its first pod, and `--wait` would wait for that until the night. */}}
{{- define "keyraft.firstConsumer" -}}
metadata:
  {{- include "keyraft.podMetadata" (list . "claim") | nindent 2 }}
spec:
  {{- include "keyraft.pod" . | nindent 2 }}
  restartPolicy: Never
  containers:
    - name: claim
      {{- include "keyraft.jobContainer" . | nindent 6 }}
      args: [--version]
      volumeMounts:
        - {name: backups, mountPath: /backups}
  volumes:
    - {name: backups, persistentVolumeClaim: {claimName: {{ include "keyraft.ownClaim" . }}}}
{{- end }}

{{- if include "keyraft.ownClaim" . }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ include "keyraft.ownClaim" . }}
  {{- include "keyraft.metadata" . | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
spec:
  accessModes: [ReadWriteOnce]
  {{- with .Values.storage.className }}
  storageClassName: {{ quote . }}
  {{- end }}
  resources:
    requests: {storage: {{ .Values.backup.size | default "4Gi" | quote }}}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- /* The pod of a job cannot be changed, so another pod needs another name. */}}
  name: {{ include "keyraft.name" . }}-claim-{{ include "keyraft.firstConsumer" . | sha256sum | trunc 8 }}
  {{- include "keyraft.metadata" . | nindent 2 }}
spec:
  template:
    {{- include "keyraft.firstConsumer" . | nindent 4 }}
{{- end }}
