apiVersion: v1
kind: Service
metadata:
  name: {{ include "keyraft.name" . }}
  {{- include "keyraft.metadata" . | nindent 2 }}
spec:
  clusterIP: None
  # A member becomes ready only after the others have reached it by its name.
  publishNotReadyAddresses: true
  selector:
    {{- include "keyraft.memberLabels" . | nindent 4 }}
  ports:
    - {name: keyraft, port: 7400}
    - {name: metrics, port: 9464}
{{- if .Values.kmip.enabled }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "keyraft.name" . }}-kmip
  {{- include "keyraft.metadata" . | nindent 2 }}
spec:
  type: {{ .Values.kmip.serviceType }}
  selector:
    {{- include "keyraft.memberLabels" . | nindent 4 }}
  ports:
    - {name: kmip, port: 5696}
{{- end }}
{{- if .Values.http.enabled }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "keyraft.name" . }}-http
  {{- include "keyraft.metadata" . | nindent 2 }}
spec:
  {{- if eq .Values.http.serviceType "Headless" }}
  # Without a quorum no pod is ready. A client tries the next address of the name, which one cluster IP would not allow.
  clusterIP: None
  publishNotReadyAddresses: true
  {{- else }}
  type: {{ .Values.http.serviceType }}
  {{- end }}
  selector:
    {{- include "keyraft.memberLabels" . | nindent 4 }}
  ports:
    - {name: https, port: 8200}
{{- end }}
