{{- /* Refusals that come before Helm stores or changes anything. This file renders no object. */ -}}
{{- $name := include "keyraft.name" . }}

{{- /* A pattern in the schema would print the key in its error. */ -}}
{{- $private := "(PRIVATE KEY|RECOVERY KEY SHARE)-----" }}
{{- if regexMatch $private (toJson .Values) }}
  {{- fail "the values contain a private key, which Helm would store in the cluster: give only the public recovery.pem" }}
{{- end }}
{{- range $path, $content := .Files }}
  {{- if regexMatch $private (toString $content) }}
    {{- fail (printf "Helm would store the private key %s in the cluster: move it out of the chart's directory" $path) }}
  {{- end }}
{{- end }}
{{- $key := include "keyraft.recoveryKey" . }}
{{- if not (regexMatch `^-----BEGIN (RSA )?PUBLIC KEY-----[A-Za-z0-9+/=\s]+-----END (RSA )?PUBLIC KEY-----$` $key) }}
  {{- fail "recoveryKey is not one public key in PEM format: run 'keyraft recovery-key create --out recovery', and add --set-file recoveryKey=recovery/recovery.pem" }}
{{- end }}

{{- /* Helm stores values as JSON, so the next upgrade would get a damaged text. */ -}}
{{- if regexMatch `[\x00\x{FFFD}]` (.Values.apply.state | default "") }}
  {{- fail "apply.state has an encoding that Helm cannot store: save the file as UTF-8" }}
{{- end }}

{{- /* The name of a CronJob has at most 52 characters. */ -}}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,44}$" $name) }}
  {{- fail (printf "the name '%s' must begin with a letter, and have at most 45 of a-z, 0-9 and '-': choose another name for the release" $name) }}
{{- end }}

{{- if .Release.IsUpgrade }}
  {{- with (lookup "v1" "ConfigMap" .Release.Namespace $name).data }}
    {{- if or (ne (get . "recovery.pem" | nospace) (nospace $key)) (ne .label $.Values.label) }}
      {{- fail (printf "a group keeps its recoveryKey and its label for good: give those that the ConfigMap '%s' has" $name) }}
    {{- end }}
  {{- end }}

  {{- /* A StatefulSet with parallel pods restarts them from the highest ordinal, and does not look at the lower ones. */ -}}
  {{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
    {{- $changes := ne (dig "metadata" "annotations" "checksum/pod" "" .) (include "keyraft.member" $ | sha256sum) }}
    {{- $resumes := ne .spec.updateStrategy.type "RollingUpdate" }}
    {{- $rolls := and (or $changes $resumes) (eq $.Values.members.updateStrategy "RollingUpdate") }}
    {{- $shrinks := gt (int .spec.replicas) (int $.Values.replicas) }}
    {{- $down := "" }}
    {{- range until (min .spec.replicas $.Values.replicas | int) }}
      {{- $pod := printf "%s-%d" $name . }}
      {{- $ready := false }}
      {{- $found := lookup "v1" "Pod" $.Release.Namespace $pod }}
      {{- $stays := not (dig "metadata" "deletionTimestamp" "" $found) }}
      {{- range dig "status" "conditions" list $found }}
        {{- $ready = or $ready (and $stays (eq .type "Ready") (eq .status "True")) }}
      {{- end }}
      {{- if and $shrinks (not $ready) }}
        {{- fail (printf "%s is not ready, so a smaller group could lose its quorum: repair that pod first" $pod) }}
      {{- else if not $ready }}
        {{- $down = $pod }}
      {{- else if and $rolls $down }}
        {{- fail (printf "%s is not ready, so a restart of %s could cost the quorum: repair it first, or set members.updateStrategy=OnDelete and delete the pods yourself" $down $pod) }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
