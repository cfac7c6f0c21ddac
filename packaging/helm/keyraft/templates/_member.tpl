{{/* The pod of a member. Nothing in it depends on the number of replicas, so scaling restarts no member. */}}
{{- define "keyraft.member" -}}
{{- $name := include "keyraft.name" . -}}
{{- $members := .Values.members -}}
{{- $selector := dict "matchLabels" (include "keyraft.memberLabels" . | fromYaml) -}}
{{- $sameNode := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $selector | toJson -}}
metadata:
  {{- include "keyraft.podMetadata" (list . "member") | nindent 2 }}
spec:
  {{- include "keyraft.pod" . | nindent 2 }}
  terminationGracePeriodSeconds: 60
  affinity:
    podAntiAffinity:
      {{- if eq $members.antiAffinity "preferred" }}
      preferredDuringSchedulingIgnoredDuringExecution: [{weight: 100, podAffinityTerm: {{ $sameNode }}}]
      {{- else }}
      requiredDuringSchedulingIgnoredDuringExecution: [{{ $sameNode }}]
      {{- end }}
  topologySpreadConstraints:
    - topologyKey: topology.kubernetes.io/zone
      maxSkew: 1
      whenUnsatisfiable: ScheduleAnyway
      labelSelector: {{ toJson $selector }}
  containers:
    - name: keyraft
      {{- include "keyraft.container" . | nindent 6 }}
      args: [setup, --serve]
      resources: {{ toJson $members.resources }}
      env:
        {{- include "keyraft.podNameVariable" . | nindent 8 }}
        - {name: KEYRAFT_NAME, value: $(POD_NAME)}
        - {name: KEYRAFT_ADVERTISE, value: $(POD_NAME).{{ include "keyraft.domain" . }}}
        - {name: KEYRAFT_LISTEN, value: "{{ $members.listenAddress }}:7400"}
        - {name: KEYRAFT_METRICS, value: "{{ $members.listenAddress }}:9464"}
        - {name: KEYRAFT_PEERS, valueFrom: {configMapKeyRef: {name: {{ $name }}, key: peers}}}
        - {name: KEYRAFT_LABEL, valueFrom: {configMapKeyRef: {name: {{ $name }}, key: label}}}
        - {name: KEYRAFT_CREATE_ON_REQUEST, value: "true"}
        - {name: KEYRAFT_CREATE_BEFORE, valueFrom: {configMapKeyRef: {name: {{ $name }}-creation, key: before, optional: true}}}
        - {name: KEYRAFT_REJOIN, value: "true"}
        - {name: KEYRAFT_ENROLL_OPERATORS, value: "admin,job-apply,job-backup,job-leave"}
        - {name: KEYRAFT_LOG_FORMAT, value: {{ $members.logFormat }}}
        - {name: KEYRAFT_RECOVERY_KEY, value: /run/keyraft/recovery.pem}
        - {name: KEYRAFT_JOIN_SECRET_FILE, value: /run/keyraft/join-secret}
        - {name: KEYRAFT_DOMAIN_SECRET_FILE, value: /run/keyraft/domain-secret}
        - {name: KEYRAFT_GROUP_PIN_FILE, value: /run/keyraft/user-pin}
        - {name: KEYRAFT_GROUP_SO_PIN_FILE, value: /run/keyraft/so-pin}
        {{- if .Values.kmip.enabled }}
        {{- $service := printf "%s-kmip.%s.svc" $name .Release.Namespace }}
        {{- $names := concat (list $service (print $service "." .Values.clusterDomain)) .Values.kmip.names }}
        - {name: KEYRAFT_KMIP, value: "{{ $members.listenAddress }}:5696"}
        - {name: KEYRAFT_KMIP_NAME, value: {{ join "," $names | quote }}}
        {{- end }}
        {{- if .Values.http.enabled }}
        {{- $service := printf "%s-http.%s.svc" $name .Release.Namespace }}
        {{- $names := concat (list $service (print $service "." .Values.clusterDomain)) .Values.http.names }}
        - {name: KEYRAFT_HTTP, value: "{{ $members.listenAddress }}:8200"}
        - {name: KEYRAFT_HTTP_NAME, value: {{ join "," $names | quote }}}
        {{- end }}
        {{- range $members.env }}
        - {{ toJson . }}
        {{- end }}
      ports:
        - {name: keyraft, containerPort: 7400}
        - {name: metrics, containerPort: 9464}
        {{- if .Values.kmip.enabled }}
        - {name: kmip, containerPort: 5696}
        {{- end }}
        {{- if .Values.http.enabled }}
        - {name: https, containerPort: 8200}
        {{- end }}
      {{- /* The port is closed while a new member waits for its peers, and a restart would not shorten that wait. */}}
      startupProbe:
        httpGet: {path: /metrics, port: metrics}
        periodSeconds: 2
        timeoutSeconds: 5
        failureThreshold: 1000000
      {{- /* Of all paths, only this one answers with 200 whatever the other members do. */}}
      livenessProbe:
        httpGet: {path: /metrics, port: metrics}
        periodSeconds: 10
        timeoutSeconds: 10
        failureThreshold: 6
      {{- /* Rollouts and evictions take a ready pod for a vote, which /ready does not promise. */}}
      readinessProbe:
        httpGet: {path: /in-sync, port: metrics}
        periodSeconds: 2
        timeoutSeconds: 5
        successThreshold: 2
        failureThreshold: 3
      volumeMounts:
        - {name: data, mountPath: /var/lib/keyraft}
        - {name: setup, mountPath: /run/keyraft, readOnly: true}
        {{- range $members.volumeMounts }}
        - {{ toJson . }}
        {{- end }}
  volumes:
    - name: setup
      projected:
        defaultMode: 288 # 0440
        sources:
          - configMap:
              name: {{ $name }}
              items: [{key: recovery.pem, path: recovery.pem}]
          - secret:
              name: {{ include "keyraft.secretName" . }}
              items:
                {{- range list "join-secret" "domain-secret" "user-pin" "so-pin" }}
                - {key: {{ . }}, path: {{ . }}}
                {{- end }}
    {{- range $members.volumes }}
    - {{ toJson . }}
    {{- end }}
{{- end }}
