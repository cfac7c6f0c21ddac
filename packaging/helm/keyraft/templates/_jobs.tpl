{{/* A job manages the group as an operator. Its key is in a Secret of the user, or only in the memory of its pod. */}}

{{/* Arguments: the context, and the job. */}}
{{- define "keyraft.operatorSecret" -}}
{{ (ternary (first .).Values.backup (first .).Values.jobs (eq (last .) "backup")).operatorSecret }}
{{- end }}

{{- define "keyraft.jobContainer" -}}
{{ include "keyraft.container" . }}
resources: {{ toJson .Values.jobs.resources }}
{{- end }}

{{/* Arguments: the context, and the job. */}}
{{- define "keyraft.jobVolumes" -}}
{{- with include "keyraft.operatorSecret" . -}}
- name: operator
  secret:
    secretName: {{ quote . }}
    defaultMode: 288 # 0440
    items:
      {{- range list "key.pem" "certificate.pem" "authority.pem" "members.txt" }}
      - {key: {{ . }}, path: folder/{{ . }}}
      {{- end }}
{{- else -}}
- name: operator
  emptyDir: {medium: Memory, sizeLimit: 1Mi}
- name: join-secret
  secret:
    secretName: {{ include "keyraft.secretName" (first .) }}
    defaultMode: 288 # 0440
    items: [{key: join-secret, path: join-secret}]
{{- end }}
{{- end }}

{{/* Arguments: the context, and the job. Enrolling revokes the earlier key, so each job has its own operator. */}}
{{- define "keyraft.enroll" -}}
{{- if not (include "keyraft.operatorSecret" .) -}}
- name: enroll
  {{- include "keyraft.jobContainer" (first .) | nindent 2 }}
  args: [operator, enroll, job-{{ last . }}, {{ if eq (last .) "backup" }}--backup-only, {{ end }}--out=/run/operator/folder, --timeout={{ int (first .).Values.jobs.deadlineSeconds }}s]
  env:
    - {name: KEYRAFT_PEERS, value: {{ include "keyraft.peers" (first .) | quote }}}
    - {name: KEYRAFT_JOIN_SECRET_FILE, value: /run/keyraft/join-secret}
  volumeMounts:
    - {name: operator, mountPath: /run/operator}
    - {name: join-secret, mountPath: /run/keyraft, readOnly: true}
{{- end }}
{{- end }}

{{/*
Names every ordinal that is not wanted, because a rollback runs a job that was rendered before the group grew. The list
goes beyond the schema's maximum, since `member leave` without a name has another meaning.
*/}}
{{- define "keyraft.leave" -}}
- name: leave
  {{- include "keyraft.jobContainer" . | nindent 2 }}
  args:
    - --operator=/run/operator/folder
    - --timeout={{ int .Values.jobs.deadlineSeconds }}s
    - member
    - leave
    - --if-present
    - --yes
    {{- range untilStep (int .Values.replicas) 9 1 | reverse }}
    - {{ include "keyraft.name" $ }}-{{ . }}
    {{- end }}
  volumeMounts:
    - {name: operator, mountPath: /run/operator, readOnly: true}
{{- end }}

{{/* Without a deadline, a job could change the group long after Helm has reported its failure. */}}
{{- define "keyraft.hookLimits" -}}
activeDeadlineSeconds: {{ int .Values.jobs.deadlineSeconds }}
backoffLimit: 2
{{- end }}
