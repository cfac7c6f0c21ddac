apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "keyraft.name" . }}
  {{- include "keyraft.metadata" . | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "keyraft.memberLabels" . | nindent 6 }}
