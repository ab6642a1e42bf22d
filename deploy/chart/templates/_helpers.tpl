{{/* At most 50 characters: Kubernetes and the chart append suffixes to it. */}}
{{- define "aryavarth.fullname" -}}
{{- $name := .Values.nameOverride | default .Chart.Name -}}
{{- $full := contains $name .Release.Name | ternary .Release.Name (printf "%s-%s" .Release.Name $name) -}}
{{- .Values.fullnameOverride | default $full | trunc 50 | trimSuffix "-" -}}
{{- end -}}

{{- define "aryavarth.architecture" -}}
{{- .Values.architecture | default (eq (int .Values.replicas) 1 | ternary "standalone" "replication") -}}
{{- end -}}

{{/* The next three are "true" or empty. */}}
{{- define "aryavarth.isClustered" -}}
{{- if ne (include "aryavarth.architecture" .) "standalone" }}true{{ end -}}
{{- end -}}

{{- define "aryavarth.isReplicated" -}}
{{- if eq (include "aryavarth.architecture" .) "replication" }}true{{ end -}}
{{- end -}}

{{- define "aryavarth.hasSentinel" -}}
{{- if and .Values.sentinel.enabled (include "aryavarth.isReplicated" .) }}true{{ end -}}
{{- end -}}

{{- define "aryavarth.hasLeaderService" -}}
{{- if and .Values.leaderService.enabled (include "aryavarth.isReplicated" .) }}true{{ end -}}
{{- end -}}

{{/* The domain of the names of the pods. */}}
{{- define "aryavarth.podDomain" -}}
{{ include "aryavarth.fullname" . }}-headless.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{- define "aryavarth.releaseLabels" -}}
app.kubernetes.io/name: {{ .Values.nameOverride | default .Chart.Name | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "aryavarth.selector" -}}
{{ include "aryavarth.releaseLabels" . }}
app.kubernetes.io/component: server
{{- end -}}

{{/* Takes `root`, and optionally `suffix`, `namespace`, `labels` and `annotations`. */}}
{{- define "aryavarth.metadata" -}}
{{- $root := .root -}}
name: {{ .name | default (print (include "aryavarth.fullname" $root) (.suffix | default "")) }}
namespace: {{ .namespace | default $root.Release.Namespace | quote }}
labels:
  {{- include "aryavarth.releaseLabels" $root | nindent 2 }}
  app.kubernetes.io/version: {{ $root.Chart.AppVersion | quote }}
  app.kubernetes.io/managed-by: {{ $root.Release.Service }}
  helm.sh/chart: {{ $root.Chart.Name }}-{{ $root.Chart.Version | replace "+" "_" }}
  {{- with merge (dict) (.labels | default dict) $root.Values.commonLabels }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- with merge (dict) (.annotations | default dict) $root.Values.commonAnnotations }}
annotations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{- define "aryavarth.serviceAccount" -}}
{{- .Values.serviceAccount.name | default (.Values.serviceAccount.create | ternary (include "aryavarth.fullname" .) "default") -}}
{{- end -}}

{{- define "aryavarth.passwordKey" -}}
name: {{ .Values.auth.existingSecret | default (include "aryavarth.fullname" .) }}
key: {{ .Values.auth.existingSecretPasswordKey | quote }}
{{- end -}}

{{- define "aryavarth.image" -}}
{{- $image := .Values.image -}}
{{- $version := empty $image.digest | ternary (print ":" ($image.tag | default .Chart.AppVersion)) (print "@" $image.digest) -}}
image: {{ print (list $image.registry $image.repository | compact | join "/") $version | quote }}
imagePullPolicy: {{ $image.pullPolicy }}
{{- end -}}

{{- define "aryavarth.containerSecurity" -}}
securityContext: {{ .Values.containerSecurityContext.enabled | ternary (omit .Values.containerSecurityContext "enabled") dict | toJson }}
{{- end -}}

{{/* What the pods of the servers and of the jobs have in common. */}}
{{- define "aryavarth.pod" -}}
automountServiceAccountToken: false
# The server reads each variable that begins with ARYAVARTH_ as a setting.
enableServiceLinks: false
{{- if .Values.podSecurityContext.enabled }}
securityContext: {{- omit .Values.podSecurityContext "enabled" | toYaml | nindent 2 }}
{{- end }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ . }}
  {{- end }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ . }}
{{- end }}
{{- end -}}

{{/* What the pod templates of jobs have in common. Takes `root` and `component`. The keys of the container follow it. */}}
{{- define "aryavarth.jobPod" -}}
{{- $labels := set (include "aryavarth.releaseLabels" .root | fromYaml) "app.kubernetes.io/component" .component -}}
metadata:
  labels: {{- merge $labels .root.Values.commonLabels | toYaml | nindent 4 }}
spec:
  {{- include "aryavarth.pod" .root | nindent 2 }}
  restartPolicy: Never
  containers:
    - name: {{ .component }}
      {{- include "aryavarth.image" .root | nindent 6 }}
      {{- include "aryavarth.containerSecurity" .root | nindent 6 }}
      terminationMessagePolicy: FallbackToLogsOnError
      resources:
        requests: {cpu: 10m, memory: 32Mi}
        limits: {cpu: 500m, memory: 128Mi}
{{- end -}}

{{/* The annotations of a hook for these events. Helm 3.18 and later print the log of a failed one. */}}
{{- define "aryavarth.hook" -}}
helm.sh/hook: {{ . }}
helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
helm.sh/hook-output-log-policy: hook-failed
{{- end -}}
