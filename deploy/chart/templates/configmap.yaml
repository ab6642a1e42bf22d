apiVersion: v1
kind: ConfigMap
metadata: {{- include "aryavarth.metadata" (dict "root" .) | nindent 2 }}
data:
  # Not a part of the checksum in the pods: scaling restarts none of them.
  replicas: {{ int .Values.replicas | quote }}
  {{- include "aryavarth.files" . | nindent 2 }}
