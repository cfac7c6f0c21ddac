{{- /*
This job removes surplus members too: one may have restarted and joined again before its pod ended, and with
`helm template`, no job runs before the upgrade.
*/ -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "keyraft.name" . }}-apply
  {{- include "keyraft.metadata" . | nindent 2 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade,post-rollback
spec:
  {{- include "keyraft.hookLimits" . | nindent 2 }}
  {{- if .Values.apply.state }}
  # Another attempt does not help a file that is faulty, contradicts the group, or waits for approval.
  podFailurePolicy:
    rules: [{action: FailJob, onExitCodes: {containerName: apply, operator: In, values: [2, 3, 4, 16]}}]
  {{- end }}
  template:
    metadata:
      {{- include "keyraft.podMetadata" (list . "apply") | nindent 6 }}
    spec:
      {{- include "keyraft.pod" . | nindent 6 }}
      restartPolicy: Never
      initContainers:
        {{- include "keyraft.enroll" (list . "apply") | nindent 8 }}
      {{- if .Values.apply.state }}
        {{- include "keyraft.leave" . | nindent 8 }}
      containers:
        - name: apply
          {{- include "keyraft.jobContainer" . | nindent 10 }}
          args:
            - --operator=/run/operator/folder
            - --timeout={{ int .Values.jobs.deadlineSeconds }}s
            - --json
            - apply
            - /run/state/state.toml
            {{- if .Values.apply.prune }}
            - --prune
            {{- end }}
          volumeMounts:
            - {name: operator, mountPath: /run/operator, readOnly: true}
            - {name: state, mountPath: /run/state, readOnly: true}
      {{- else }}
      containers:
        {{- include "keyraft.leave" . | nindent 8 }}
      {{- end }}
      volumes:
        {{- include "keyraft.jobVolumes" (list . "apply") | nindent 8 }}
        {{- if .Values.apply.state }}
        - name: state
          projected:
            defaultMode: 288 # 0440
            sources:
              - configMap:
                  name: {{ include "keyraft.name" . }}
                  items: [{key: state.toml, path: state.toml}]
              {{- with .Values.apply.secretName }}
              - secret: {name: {{ quote . }}}
              {{- end }}
        {{- end }}
