apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "keyraft.name" . }}
  {{- include "keyraft.metadata" . | nindent 2 }}
  annotations:
    checksum/pod: {{ include "keyraft.member" . | sha256sum | quote }}
spec:
  replicas: {{ int .Values.replicas }}
  serviceName: {{ include "keyraft.name" . }}
  # No member becomes ready alone, so no pod may wait for another.
  podManagementPolicy: Parallel
  updateStrategy:
    type: {{ .Values.members.updateStrategy }}
  selector:
    matchLabels:
      {{- include "keyraft.memberLabels" . | nindent 6 }}
  template:
    {{- include "keyraft.member" . | nindent 4 }}
  # Claims outlive their pods. Otherwise scaling to zero would destroy every key.
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ quote .Values.storage.size }}}
