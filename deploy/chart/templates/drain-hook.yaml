{{- if include "aryavarth.isClustered" . }}
{{- $hook := include "aryavarth.hook" "pre-upgrade,pre-rollback" | fromYaml }}
# It runs before Helm changes anything, so it gets the scripts and the secrets of the running pods. These are optional:
# an upgrade may be about to create them, and Argo CD also runs the hook before the first installation.
apiVersion: batch/v1
kind: Job
metadata: {{- include "aryavarth.metadata" (dict "root" . "suffix" "-drain" "annotations" $hook) | nindent 2 }}
spec:
  backoffLimit: 1
  activeDeadlineSeconds: {{ int .Values.cluster.drainTimeoutSeconds }}
  template:
    {{- include "aryavarth.jobPod" (dict "root" . "component" "drain") | nindent 4 }}
          command: [sh, -c, "[ ! -f /chart/drain ] || exec /chart/drain {{ int .Values.replicas }}"]
          {{- if .Values.auth.enabled }}
          env:
            - name: ARYAVARTH_PASSWORD
              valueFrom:
                secretKeyRef:
                  {{- include "aryavarth.passwordKey" . | nindent 18 }}
                  optional: true
          {{- end }}
          volumeMounts:
            - {name: chart, mountPath: /chart}
            {{- if .Values.tls.enabled }}
            - {name: tls, mountPath: /secrets/tls}
            {{- end }}
      volumes:
        - {name: chart, configMap: {name: {{ include "aryavarth.fullname" . }}, defaultMode: 0555, optional: true}}
        {{- if .Values.tls.enabled }}
        - {name: tls, secret: {secretName: {{ .Values.tls.existingSecret }}, defaultMode: 0440, optional: true}}
        {{- end }}
{{- end }}
