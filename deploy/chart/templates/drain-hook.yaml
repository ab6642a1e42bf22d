{{- if include "aryavarth.isClustered" . }}
{{- $hook := dict "helm.sh/hook" "pre-upgrade,pre-rollback" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
# It runs before Helm changes anything, so it gets the scripts and the secrets of the running pods. These are optional:
# an upgrade may be about to create them, and Argo CD also runs the hook before the first installation.
apiVersion: batch/v1
kind: Job
metadata: {{- include "aryavarth.metadata" (dict "root" . "suffix" "-drain" "annotations" $hook) | nindent 2 }}
spec:
  backoffLimit: 1
  activeDeadlineSeconds: {{ int .Values.cluster.drainTimeoutSeconds }}
  template:
    metadata:
      {{- $labels := set (include "aryavarth.releaseLabels" . | fromYaml) "app.kubernetes.io/component" "drain" }}
      labels: {{- merge $labels .Values.commonLabels | toYaml | nindent 8 }}
    spec:
      {{- include "aryavarth.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: drain
          {{- include "aryavarth.image" . | nindent 10 }}
          {{- include "aryavarth.containerSecurity" . | nindent 10 }}
          command: [sh, -c, "[ ! -f /chart/drain ] || exec /chart/drain {{ int .Values.replicas }}"]
          {{- if .Values.auth.enabled }}
          env:
            - name: ARYAVARTH_PASSWORD
              valueFrom:
                secretKeyRef:
                  {{- include "aryavarth.passwordKey" . | nindent 18 }}
                  optional: true
          {{- end }}
          resources:
            requests: {cpu: 10m, memory: 32Mi}
            limits: {cpu: 500m, memory: 128Mi}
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
