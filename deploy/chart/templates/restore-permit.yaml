{{- $name := include "aryavarth.fullname" . }}
{{- $job := lookup "batch/v1" "Job" .Release.Namespace (print $name "-restore") }}
{{- /* After an installation that a hook has refused, the upgrade creates the first pod. */}}
{{- $wasInstalled := or (lookup "apps/v1" "StatefulSet" .Release.Namespace $name) (lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-0" $name)) }}
{{- $isPending := or .Release.IsInstall (not $wasInstalled) (and $job (not (dig "status" "succeeded" 0 $job))) }}
{{- if and .Values.restore.from .Values.persistence.enabled $isPending }}
# An empty volume could be either new or a replacement for a lost one. This job runs once, from installation until the first
# server starts. The service name resolves only during that time, which is what permits the restore.
apiVersion: batch/v1
kind: Job
metadata: {{- include "aryavarth.metadata" (dict "root" . "suffix" "-restore") | nindent 2 }}
spec:
  template:
    {{- include "aryavarth.jobPod" (dict "root" . "component" "restore") | nindent 4 }}
          command: [sh, -c, 'trap "exit 1" TERM; until nc -w 2 {{ $name }}-0.{{ include "aryavarth.podDomain" . }} 6379 -e true 2>/dev/null; do sleep 1; done']
---
apiVersion: v1
kind: Service
metadata: {{- include "aryavarth.metadata" (dict "root" . "suffix" "-restore") | nindent 2 }}
spec:
  clusterIP: None
  selector:
    {{- include "aryavarth.releaseLabels" . | nindent 4 }}
    app.kubernetes.io/component: restore
{{- /* A rollback to this revision creates the job again. So a hook first creates a service whose name revokes the permit. */}}
{{- /* An installation deletes that service. A hook that fails a rollback would leave the Helm release pending. */}}
{{- range $event, $deletion := dict "pre-rollback" "before-hook-creation" "pre-install" "before-hook-creation,hook-succeeded" }}
{{- $hook := dict "helm.sh/hook" $event "helm.sh/hook-delete-policy" $deletion }}
---
apiVersion: v1
kind: Service
metadata: {{- include "aryavarth.metadata" (dict "root" $ "suffix" "-revoked" "annotations" $hook) | nindent 2 }}
spec:
  ports: [{port: 1}]
{{- end }}
{{- end }}
