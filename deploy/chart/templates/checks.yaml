{{- /* Refuses values that cannot work. values.schema.json checks names and types. */ -}}
{{- $architecture := include "aryavarth.architecture" . -}}
{{- $replicas := int .Values.replicas -}}
{{- if eq $architecture "standalone" -}}
  {{- if ne $replicas 1 -}}
    {{- fail "a standalone server has one pod: set replicas to 1" -}}
  {{- end -}}
{{- else -}}
  {{- $least := max 3 .Values.replicationFactor -}}
  {{- if lt $replicas $least -}}
    {{- fail (printf "the architecture %s with replicationFactor %v needs at least %d replicas" $architecture .Values.replicationFactor $least) -}}
  {{- end -}}
  {{- if not .Values.persistence.enabled -}}
    {{- fail "replication needs persistence.enabled: without volumes, a rolling upgrade loses the data" -}}
  {{- end -}}
{{- end -}}
{{- if and .Values.cluster.shards (ne $architecture "cluster") -}}
  {{- fail "cluster.shards needs the architecture cluster" -}}
{{- end -}}
{{- if and .Values.restore.until (not .Values.restore.from) -}}
  {{- fail "restore.until needs restore.from" -}}
{{- end -}}
{{- if and .Values.restore.from (eq .Values.restore.from (get .Values.config "backup-to")) -}}
  {{- fail "config.backup-to needs another prefix than restore.from" -}}
{{- end -}}
{{- if and .Values.tls.enabled (not .Values.tls.existingSecret) -}}
  {{- fail "tls.enabled needs tls.existingSecret" -}}
{{- end -}}
{{- if and (not .Values.auth.enabled) (or .Values.auth.acl.enabled .Values.auth.sentinel) -}}
  {{- fail "auth.acl.enabled and auth.sentinel need auth.enabled" -}}
{{- end -}}
{{- if and .Values.auth.acl.enabled (not .Values.auth.acl.userSecret) -}}
  {{- range .Values.auth.acl.users -}}
    {{- if not .password -}}
      {{- fail (printf "the user %s needs a password, or auth.acl.userSecret" .username) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- if and .Values.metrics.serviceMonitor.enabled (not .Values.metrics.enabled) -}}
  {{- fail "metrics.serviceMonitor.enabled needs metrics.enabled" -}}
{{- end -}}
{{- $name := include "aryavarth.fullname" . -}}
{{- $namespace := .Release.Namespace -}}
{{- with lookup "apps/v1" "StatefulSet" $namespace $name -}}
  {{- $installed := dig "metadata" "annotations" "aryavarth/architecture" $architecture . -}}
  {{- if ne $installed $architecture -}}
    {{- /* A standalone server can be converted. Another architecture may be a mistake, unless a pod serves with it. */ -}}
    {{- range until (eq $installed "standalone" | ternary 0 (int .spec.replicas)) -}}
      {{- $pod := lookup "v1" "Pod" $namespace (printf "%s-%d" $name .) -}}
      {{- $serves := dig "metadata" "annotations" "aryavarth/architecture" $installed $pod -}}
      {{- range dig "status" "conditions" list $pod -}}
        {{- if and (eq .type "Ready") (eq .status "True") (ne $serves $architecture) -}}
          {{- fail (printf "the architecture cannot change from %s to %s: install another release, and copy the data" $serves $architecture) -}}
        {{- end -}}
      {{- end -}}
    {{- end -}}
    {{- if not $.Values.architecture -}}
      {{- fail (printf "the architecture would change from %s to %s: set architecture, and replicas, to what you want" $installed $architecture) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- if and .Release.IsInstall (not .Values.architecture) (ne $architecture "standalone") -}}
  {{- /* The first pod would found a cluster with the keys of this volume, which cannot be undone. */ -}}
  {{- if and (lookup "v1" "PersistentVolumeClaim" $namespace (printf "data-%s-0" $name)) (not (lookup "v1" "PersistentVolumeClaim" $namespace (printf "data-%s-1" $name))) -}}
    {{- fail (printf "the claim data-%s-0 is left from a standalone server: set replicas to 1, or set architecture to convert it" $name) -}}
  {{- end -}}
{{- end -}}
