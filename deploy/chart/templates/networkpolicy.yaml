{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "aryavarth.metadata" (dict "root" .) | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- include "aryavarth.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - port: 6379
        {{- if include "aryavarth.isReplicated" . }}
        - port: 6380
        {{- end }}
        {{- if include "aryavarth.hasSentinel" . }}
        - port: 26379
        {{- end }}
      {{- if not .Values.networkPolicy.allowExternal }}
      from:
        - podSelector:
            matchLabels: {{ toJson (dict (print (include "aryavarth.fullname" .) "-client") "true") }}
        # Allow traffic from this release's nodes and jobs.
        - podSelector:
            matchLabels: {{- include "aryavarth.releaseLabels" . | nindent 14 }}
      {{- end }}
    {{- if include "aryavarth.isClustered" . }}
    - ports:
        - port: 16379
      from:
        - podSelector:
            matchLabels: {{- include "aryavarth.selector" . | nindent 14 }}
    {{- end }}
    {{- if .Values.metrics.enabled }}
    - ports:
        - port: 9121
    {{- end }}
    {{- with .Values.networkPolicy.extraIngress }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end }}
