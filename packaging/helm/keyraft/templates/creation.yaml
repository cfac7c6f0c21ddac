{{- /*
The request to create the group. It is a hook, so no revision contains it, and neither a rollback nor an upgrade repeats
it. A second hook ends it as soon as the job `apply` has found the group, and stays as a record when the release is
uninstalled. If the installation fails before that, the request ends by its time.

`helm template` renders neither, because it cannot tell the first time from later ones. Its `lookup` finds no list.
*/ -}}
{{- $name := printf "%s-creation" (include "keyraft.name" .) }}
{{- if lookup "v1" "ConfigMap" .Release.Namespace "" }}
{{- $hasEnded := eq (dig "data" "before" "" (lookup "v1" "ConfigMap" .Release.Namespace $name)) "0" }}
{{- $creates := .Values.createGroup }}
{{- if .Release.IsInstall }}
  {{- $hasClaim := false }}
  {{- range until (int .Values.replicas) }}
    {{- $claim := printf "data-%s-%d" (include "keyraft.name" $) . }}
    {{- $hasClaim = or $hasClaim (lookup "v1" "PersistentVolumeClaim" $.Release.Namespace $claim) }}
  {{- end }}
  {{- if and (not $hasClaim) $hasEnded (ne (toString $creates) "false") }}
    {{- fail (printf "this release has had a group, whose volumes are gone: restore a backup. For a new, empty group, first run 'kubectl delete configmap %s'" $name) }}
  {{- else if and (not $hasClaim) (not (kindIs "bool" $creates)) }}
    {{- fail "no volume has a group: add --set createGroup=true for a new, empty one, or restore a backup" }}
  {{- end }}
{{- end }}
{{- if and .Release.IsInstall $creates (not $hasEnded) }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  {{- include "keyraft.metadata" . | nindent 2 }}
  annotations:
    helm.sh/hook: pre-install
data:
  before: {{ now | dateModify "10m" | unixEpoch | quote }}
{{- end }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  {{- include "keyraft.metadata" . | nindent 2 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-weight: "1"
data:
  before: "0"
{{- end }}
