{{- $auth := .Values.auth -}}
{{- $installed := (lookup "v1" "Secret" .Release.Namespace (include "aryavarth.fullname" .)).data | default dict -}}
{{- $data := dict -}}
{{- if and $auth.enabled (not $auth.existingSecret) -}}
  {{- $key := $auth.existingSecretPasswordKey -}}
  {{- $_ := set $data $key (coalesce (b64enc $auth.password) (get $installed $key) (randAlphaNum 32 | b64enc)) -}}
{{- end -}}
{{- if and (include "aryavarth.isClustered" .) (not .Values.cluster.existingSecret) -}}
  {{- $key := .Values.cluster.existingSecretKey -}}
  {{- $_ := set $data $key (get $installed $key | default (randAlphaNum 48 | b64enc)) -}}
{{- end -}}
{{- if $data }}
{{- /* The volumes outlive the release, so their secrets do, too. */}}
{{- $kept := .Values.persistence.enabled | ternary (dict "helm.sh/resource-policy" "keep") dict }}
apiVersion: v1
kind: Secret
metadata: {{- include "aryavarth.metadata" (dict "root" . "annotations" $kept) | nindent 2 }}
data: {{- merge $data $installed | toYaml | nindent 2 }}
{{- end }}
{{- if and $auth.acl.enabled (not $auth.acl.userSecret) }}
---
apiVersion: v1
kind: Secret
metadata: {{- include "aryavarth.metadata" (dict "root" . "suffix" "-users") | nindent 2 }}
data:
  {{- range $auth.acl.users }}
  {{ quote .username }}: {{ .password | default "" | b64enc | quote }}
  {{- end }}
{{- end }}
