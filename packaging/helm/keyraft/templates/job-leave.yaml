{{- /* Members leave before their pods end. Other upgrades do not wait for this job, as they may repair the quorum. */ -}}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "keyraft.name" .) -}}
{{- $shrinks := gt (dig "spec" "replicas" 0 $running | int) (int .Values.replicas) -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "keyraft.name" . }}-leave
  {{- include "keyraft.metadata" . | nindent 2 }}
  annotations:
    helm.sh/hook: pre-rollback{{ if $shrinks }},pre-upgrade{{ end }}
spec:
  {{- include "keyraft.hookLimits" . | nindent 2 }}
  template:
    metadata:
      {{- include "keyraft.podMetadata" (list . "leave") | nindent 6 }}
    spec:
      {{- include "keyraft.pod" . | nindent 6 }}
      restartPolicy: Never
      initContainers:
        {{- include "keyraft.enroll" (list . "leave") | nindent 8 }}
        {{- include "keyraft.leave" . | nindent 8 }}
      containers:
        {{- /*
        A rollback renders nothing, so checks.yaml cannot stop it. Of three pods, this one restarts first. In a larger
        group it stands for the highest one, which is no member yet if the rollback adds it.
        */}}
        - name: can-stop
          {{- include "keyraft.jobContainer" . | nindent 10 }}
          args: [--operator=/run/operator/folder, member, can-stop, {{ include "keyraft.name" . }}-2]
          volumeMounts:
            - {name: operator, mountPath: /run/operator, readOnly: true}
      volumes:
        {{- include "keyraft.jobVolumes" (list . "leave") | nindent 8 }}
