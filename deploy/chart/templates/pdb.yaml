{{- if and .Values.pdb.create (include "aryavarth.isClustered" .) }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "aryavarth.metadata" (dict "root" .) | nindent 2 }}
spec:
  maxUnavailable: {{ .Values.pdb.maxUnavailable }}
  selector:
    matchLabels: {{- include "aryavarth.selector" . | nindent 6 }}
{{- end }}
