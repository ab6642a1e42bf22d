{{/* The variables of the containers that use the store. */}}
{{- define "aryavarth.environment" -}}
{{- $isClustered := include "aryavarth.isClustered" . }}
- {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
- {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
{{- if and $isClustered (not (hasKey .Values.config "zone")) }}
# Kubernetes 1.35 and later copy this label from the machine. Without it, the variable is empty.
- {name: ARYAVARTH_ZONE, valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}}
{{- end }}
{{- if .Values.auth.enabled }}
{{- $variables := list "ARYAVARTH_REQUIREPASS" "ARYAVARTH_PASSWORD" "REDISCLI_AUTH" }}
{{- if and .Values.auth.sentinel (include "aryavarth.hasSentinel" .) }}
{{- $variables = append $variables "ARYAVARTH_SENTINEL_PASSWORD" }}
{{- end }}
{{- range $variables }}
- name: {{ . }}
  valueFrom:
    secretKeyRef: {{- include "aryavarth.passwordKey" $ | nindent 6 }}
{{- end }}
{{- end }}
{{- with .Values.extraEnvVars }}
{{- toYaml . | nindent 0 }}
{{- end }}
{{- end -}}

{{/* Their volumes. */}}
{{- define "aryavarth.mounts" -}}
{{- $isClustered := include "aryavarth.isClustered" . }}
- {name: data, mountPath: /data}
- {name: tmp, mountPath: /tmp}
- {name: chart, mountPath: /chart}
{{- if $isClustered }}
- {name: cluster-secret, mountPath: /secrets/cluster}
{{- end }}
{{- if .Values.tls.enabled }}
- {name: tls, mountPath: /secrets/tls}
{{- end }}
{{- if .Values.auth.acl.enabled }}
- {name: users, mountPath: /secrets/users}
{{- end }}
{{- with .Values.extraVolumeMounts }}
{{- toYaml . | nindent 0 }}
{{- end }}
{{- end -}}
