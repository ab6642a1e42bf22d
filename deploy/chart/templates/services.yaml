{{- define "aryavarth.clientService" -}}
{{- $service := .root.Values.service -}}
apiVersion: v1
kind: Service
metadata: {{- include "aryavarth.metadata" (dict "root" .root "suffix" .suffix "annotations" $service.annotations) | nindent 2 }}
spec:
  type: {{ $service.type }}
  {{- with $service.loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{- toYaml . | nindent 4 }}
  {{- end }}
  ports:
    {{- /* At the port `forward`, every pod of a replicated server reports the role `master`. */}}
    - {name: tcp-redis, port: {{ int $service.ports.redis }}, targetPort: {{ include "aryavarth.isReplicated" .root | empty | ternary "redis" "forward" }}}
  selector:
    {{- include "aryavarth.selector" .root | nindent 4 }}
    {{- if eq .suffix "-leader" }}
    aryavarth/leader: "true"
    {{- end }}
{{- end -}}

{{ include "aryavarth.clientService" (dict "root" . "suffix" "") }}
{{- if include "aryavarth.hasLeaderService" . }}
---
{{ include "aryavarth.clientService" (dict "root" . "suffix" "-leader") }}
{{- end }}
{{- if include "aryavarth.hasSentinel" . }}
---
apiVersion: v1
kind: Service
metadata: {{- include "aryavarth.metadata" (dict "root" . "suffix" "-sentinel") | nindent 2 }}
spec:
  ports:
    - {name: tcp-sentinel, port: {{ int .Values.service.ports.sentinel }}, targetPort: sentinel}
  selector: {{- include "aryavarth.selector" . | nindent 4 }}
{{- end }}
---
apiVersion: v1
kind: Service
metadata: {{- include "aryavarth.metadata" (dict "root" . "suffix" "-headless" "labels" (dict "app.kubernetes.io/component" "headless")) | nindent 2 }}
spec:
  clusterIP: None
  # Nodes must be able to resolve each other's names before they can become ready.
  publishNotReadyAddresses: true
  ports:
    - {name: tcp-redis, port: 6379, targetPort: redis}
    - {name: http-admin, port: 9121, targetPort: admin}
    {{- if include "aryavarth.isClustered" . }}
    - {name: tcp-peer, port: 16379, targetPort: peer}
    {{- end }}
    {{- if include "aryavarth.hasSentinel" . }}
    - {name: tcp-sentinel, port: 26379, targetPort: sentinel}
    {{- end }}
  selector: {{- include "aryavarth.selector" . | nindent 4 }}
