{{/* The settings of the server that are the same in all pods. */}}
{{- define "aryavarth.settings" -}}
{{- $settings := dict "dir" "/data" "protected-mode" false -}}
{{- if not (hasKey .Values.config "admin-console") -}}
  {{- $_ := set $settings "admin-console" "local" -}}
{{- end -}}
{{- if .Values.tls.enabled -}}
  {{- $_ := set $settings "port" 0 -}}
  {{- $_ := set $settings "tls-port" 6379 -}}
  {{- $_ := set $settings "tls-cert-file" (print "/secrets/tls/" .Values.tls.certFilename) -}}
  {{- $_ := set $settings "tls-key-file" (print "/secrets/tls/" .Values.tls.certKeyFilename) -}}
  {{- $_ := set $settings "tls-ca-cert-file" (print "/secrets/tls/" .Values.tls.certCAFilename) -}}
  {{- $_ := set $settings "tls-auth-clients" (.Values.tls.authClients | ternary "yes" "no") -}}
{{- end -}}
{{- if .Values.auth.acl.enabled -}}
  {{- $_ := set $settings "aclfile" "/tmp/users.acl" -}}
{{- end -}}
{{- if include "aryavarth.isClustered" . -}}
  {{- $_ := set $settings (eq (include "aryavarth.architecture" .) "cluster" | ternary "cluster" "replicated") true -}}
  {{- $_ := set $settings "cluster-secret-file" "/secrets/cluster/secret" -}}
{{- end -}}
{{- if include "aryavarth.isReplicated" . -}}
  {{- $_ := set $settings "forward-port" 6380 -}}
{{- end -}}
{{- if include "aryavarth.hasSentinel" . -}}
  {{- $_ := set $settings "sentinel-port" 26379 -}}
  {{- $_ := set $settings "sentinel-name" (list .Values.sentinel.masterSet) -}}
{{- end -}}
{{- $reserved := list "port" "tls-port" "bind" "admin-address" "requirepass" "cluster" "replicated" "join" "peer-address" "announce-address" "logfile" -}}
{{- range $name, $_ := .Values.config -}}
  {{- if or (hasKey $settings $name) (has $name $reserved) -}}
    {{- fail (printf "config.%s is not allowed: the chart manages this setting" $name) -}}
  {{- end -}}
{{- end -}}
{{- range $values := list $settings .Values.config }}
{{- range $name, $value := $values }}
{{ $name }} = {{ toJson $value }}
{{- end }}
{{- end }}
{{- end -}}

{{/* The variables of the scripts. */}}
{{- define "aryavarth.variables" -}}
{{- $tls := .Values.tls -}}
ARCHITECTURE={{ include "aryavarth.architecture" . }}
NAME={{ include "aryavarth.fullname" . }}
POD_DOMAIN={{ include "aryavarth.podDomain" . }}
RESTORE_PERMIT={{ if .Values.persistence.enabled }}{{ include "aryavarth.fullname" . }}-restore.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}{{ end }}
HAS_LEADER_SERVICE={{ include "aryavarth.hasLeaderService" . }}
SHUTDOWN_DELAY={{ int .Values.shutdownDelaySeconds }}
INIT_OPTIONS='--replication-factor {{ int .Values.replicationFactor }}{{ with int .Values.cluster.shards }} --shards {{ . }}{{ end }}'
TLS_OPTIONS='
{{- if $tls.enabled }}--tls --cacert /secrets/tls/{{ $tls.certCAFilename }}
{{- if $tls.authClients }} --cert /secrets/tls/{{ $tls.certFilename }} --key /secrets/tls/{{ $tls.certKeyFilename }}{{ end }}
{{- end }}'
{{- end -}}

{{/* The files of /chart whose change restarts the pods. */}}
{{- define "aryavarth.files" -}}
aryavarth.toml: |
  {{- include "aryavarth.settings" . | trim | nindent 2 }}
variables: |
  {{- include "aryavarth.variables" . | nindent 2 }}
{{- if .Values.auth.acl.enabled }}
users: |
  {{- range .Values.auth.acl.users }}
  {{ .username }} {{ .enabled | default "on" }} {{ .keys | default "~*" }} {{ .channels | default "&*" }} {{ .commands | default "+@all" }}
  {{- end }}
{{- end }}
{{ (.Files.Glob "scripts/*").AsConfig }}
{{- end -}}
