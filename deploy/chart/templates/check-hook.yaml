{{- $hook := set (include "aryavarth.hook" "pre-install,pre-upgrade" | fromYaml) "helm.sh/hook-weight" "-1" }}
# The new image checks the new settings, before any pod is drained or replaced.
apiVersion: batch/v1
kind: Job
metadata: {{- include "aryavarth.metadata" (dict "root" . "suffix" "-check" "annotations" $hook) | nindent 2 }}
spec:
  backoffLimit: 0
  template:
    {{- include "aryavarth.jobPod" (dict "root" . "component" "check") | nindent 4 }}
          command: [sh, -c, 'echo "$SETTINGS" | base64 -d >/tmp/config && exec aryavarth serve --check-config --config /tmp/config "$@"', check]
          {{- with .Values.extraFlags }}
          args: {{ toStrings . | toJson }}
          {{- end }}
          env:
            - {name: SETTINGS, value: {{ include "aryavarth.settings" . | b64enc | quote }}}
            {{- /* Secrets and config maps may not exist yet. */}}
            {{- range .Values.extraEnvVars }}
            {{- if and (hasKey . "value") (not (contains "$(" (toString .value))) }}
            - {{ toJson . }}
            {{- end }}
            {{- end }}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: tmp, emptyDir: {}}
