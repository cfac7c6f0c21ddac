{{/* A backup never replaces a file, so each attempt for an upload takes the name of its pod. */}}
{{- define "keyraft.backupVariables" -}}
{{ include "keyraft.podNameVariable" . }}
- {name: BACKUP_FILE, value: /backups/$(POD_NAME).backup}
{{- end }}

{{- define "keyraft.backup" -}}
- name: backup
  {{- include "keyraft.jobContainer" . | nindent 2 }}
  {{- if .Values.backup.upload }}
  args: [--operator=/run/operator/folder, backup, create, $(BACKUP_FILE)]
  env:
    {{- include "keyraft.backupVariables" . | nindent 4 }}
  {{- else }}
  args: [--operator=/run/operator/folder, backup, create, /backups, --keep={{ .Values.backup.keep | default 30 | int }}]
  {{- end }}
  volumeMounts:
    - {name: operator, mountPath: /run/operator, readOnly: true}
    - {name: backups, mountPath: /backups}
{{- end }}

{{/* The user's container sees the encrypted backups, and neither the operator nor the join secret. */}}
{{- define "keyraft.upload" -}}
{{- $upload := .Values.backup.upload -}}
{{- $env := concat (include "keyraft.backupVariables" . | fromYamlArray) ($upload.env | default list) -}}
{{- $own := dict "name" "upload" "env" $env "volumeMounts" (list (dict "name" "backups" "mountPath" "/backups")) -}}
- {{ mergeOverwrite (include "keyraft.restricted" . | fromYaml) $upload $own | toJson }}
{{- end }}

{{- if include "keyraft.backsUp" . -}}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ include "keyraft.name" . }}-backup
  {{- include "keyraft.metadata" . | nindent 2 }}
spec:
  schedule: {{ quote .Values.backup.schedule }}
  timeZone: Etc/UTC
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      activeDeadlineSeconds: {{ int .Values.backup.deadlineSeconds }}
      template:
        metadata:
          {{- include "keyraft.podMetadata" (list . "backup") | nindent 10 }}
        spec:
          {{- include "keyraft.pod" . | nindent 10 }}
          restartPolicy: Never
          initContainers:
            {{- include "keyraft.enroll" (list . "backup") | nindent 12 }}
          {{- if .Values.backup.upload }}
            {{- include "keyraft.backup" . | nindent 12 }}
          containers:
            {{- include "keyraft.upload" . | nindent 12 }}
          {{- else }}
          containers:
            {{- include "keyraft.backup" . | nindent 12 }}
          {{- end }}
          volumes:
            {{- include "keyraft.jobVolumes" (list . "backup") | nindent 12 }}
            - name: backups
              {{- with .Values.backup.claimName | default (include "keyraft.ownClaim" .) }}
              persistentVolumeClaim: {claimName: {{ quote . }}}
              {{- else }}
              emptyDir: {}
              {{- end }}
{{- end }}
