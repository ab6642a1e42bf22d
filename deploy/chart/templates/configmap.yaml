apiVersion: v1
kind: ConfigMap
metadata: {{- include "aryavarth.metadata" (dict "root" .) | nindent 2 }}
data:
  # The replica count is excluded from the pods' checksum, so that scaling does not restart them.
  replicas: {{ int .Values.replicas | quote }}
  {{- include "aryavarth.files" . | nindent 2 }}
