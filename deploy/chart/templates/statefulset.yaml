{{- $name := include "aryavarth.fullname" . -}}
{{- $isClustered := include "aryavarth.isClustered" . -}}
{{- $selector := include "aryavarth.selector" . | fromYaml -}}
apiVersion: apps/v1
kind: StatefulSet
metadata: {{- include "aryavarth.metadata" (dict "root" . "annotations" (dict "aryavarth/architecture" (include "aryavarth.architecture" .))) | nindent 2 }}
spec:
  replicas: {{ int .Values.replicas }}
  serviceName: {{ $name }}-headless
  # Pods start in parallel, because none is ready until a majority is running. Upgrades still replace one pod at a time.
  podManagementPolicy: Parallel
  minReadySeconds: {{ int .Values.minReadySeconds }}
  selector:
    matchLabels: {{- toYaml $selector | nindent 6 }}
  template:
    metadata:
      labels: {{- merge (dict) $selector .Values.podLabels .Values.commonLabels | toYaml | nindent 8 }}
      annotations:
        aryavarth/architecture: {{ include "aryavarth.architecture" . }}
        checksum/files: {{ include "aryavarth.files" . | sha256sum }}
        {{- with .Values.auth.password }}
        # Restart the pods when the password changes, because the server reads it only at startup.
        checksum/password: {{ derivePassword 1 "maximum" . $.Release.Namespace $name | sha256sum }}
        {{- end }}
        kubectl.kubernetes.io/default-container: aryavarth
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      {{- include "aryavarth.pod" . | nindent 6 }}
      serviceAccountName: {{ include "aryavarth.serviceAccount" . }}
      terminationGracePeriodSeconds: {{ int .Values.terminationGracePeriodSeconds }}
      {{- if .Values.affinity }}
      affinity: {{- toYaml .Values.affinity | nindent 8 }}
      {{- else if and $isClustered .Values.podAntiAffinityPreset }}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.podAntiAffinityPreset "hard" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {{ toJson $selector }}}}
          {{- end }}
          preferredDuringSchedulingIgnoredDuringExecution:
            {{- range list "topology.kubernetes.io/zone" "kubernetes.io/hostname" }}
            - weight: 100
              podAffinityTerm: {topologyKey: {{ . }}, labelSelector: {matchLabels: {{ toJson $selector }}}}
            {{- end }}
      {{- end }}
      {{- if .Values.topologySpreadConstraints }}
      topologySpreadConstraints: {{- toYaml .Values.topologySpreadConstraints | nindent 8 }}
      {{- else if and $isClustered (eq .Values.podAntiAffinityPreset "hard") }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          labelSelector: {matchLabels: {{ toJson $selector }}}
      {{- end }}
      {{- if or .Values.restore.from (include "aryavarth.hasLeaderService" .) }}
      initContainers:
      {{- end }}
      {{- with .Values.restore.from }}
        - name: restore
          {{- include "aryavarth.image" $ | nindent 10 }}
          {{- include "aryavarth.containerSecurity" $ | nindent 10 }}
          command: [/chart/restore, {{ quote . }}{{ with $.Values.restore.until }}, --until, {{ quote . }}{{ end }}{{ with $.Values.restore.history }}, --history, {{ quote . }}{{ end }}]
          terminationMessagePolicy: FallbackToLogsOnError
          env: {{- include "aryavarth.environment" $ | trim | nindent 12 }}
          resources: {{ toJson $.Values.resources }}
          volumeMounts: {{- include "aryavarth.mounts" $ | trim | nindent 12 }}
      {{- end }}
      {{- if include "aryavarth.hasLeaderService" . }}
        # The image of kubectl has no shell.
        - name: copy-shell
          {{- include "aryavarth.image" . | nindent 10 }}
          {{- include "aryavarth.containerSecurity" . | nindent 10 }}
          command: [cp, /bin/busybox, /tools/busybox]
          resources: {{ toJson .Values.leaderService.resources }}
          volumeMounts:
            - {name: tools, mountPath: /tools}
      {{- end }}
      containers:
        - name: aryavarth
          {{- include "aryavarth.image" . | nindent 10 }}
          {{- include "aryavarth.containerSecurity" . | nindent 10 }}
          command: [/chart/start]
          terminationMessagePolicy: FallbackToLogsOnError
          {{- with .Values.extraFlags }}
          args: {{ toStrings . | toJson }}
          {{- end }}
          env: {{- include "aryavarth.environment" . | trim | nindent 12 }}
          ports:
            - {name: redis, containerPort: 6379}
            {{- if include "aryavarth.isReplicated" . }}
            - {name: forward, containerPort: 6380}
            {{- end }}
            - {name: admin, containerPort: 9121}
            {{- if $isClustered }}
            - {name: peer, containerPort: 16379}
            {{- end }}
            {{- if include "aryavarth.hasSentinel" . }}
            - {name: sentinel, containerPort: 26379}
            {{- end }}
          {{- range $probe, $path := dict "startupProbe" "/healthz" "livenessProbe" "/healthz" "readinessProbe" "/readyz" }}
          {{- $values := get $.Values $probe }}
          {{- if $values.enabled }}
          {{ $probe }}:
            httpGet: {path: {{ $path }}, port: admin}
            {{- omit $values "enabled" | toYaml | nindent 12 }}
          {{- end }}
          {{- end }}
          {{- if $isClustered }}
          lifecycle:
            preStop:
              exec: {command: [/chart/pre-stop]}
          {{- end }}
          resources: {{ toJson .Values.resources }}
          volumeMounts: {{- include "aryavarth.mounts" . | trim | nindent 12 }}
        {{- if include "aryavarth.hasLeaderService" . }}
        - name: leader-label
          image: {{ .Values.leaderService.image | quote }}
          {{- include "aryavarth.containerSecurity" . | nindent 10 }}
          command: [/tools/busybox, sh, /chart/leader-label]
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: HOME, value: /tools}
          resources: {{ toJson .Values.leaderService.resources }}
          volumeMounts:
            - {name: tools, mountPath: /tools}
            - {name: chart, mountPath: /chart}
            # Only this container can use the API of Kubernetes.
            - {name: api-access, mountPath: /var/run/secrets/kubernetes.io/serviceaccount}
        {{- end }}
      volumes:
        - {name: tmp, emptyDir: {}}
        - {name: chart, configMap: {name: {{ $name }}, defaultMode: 0555}}
        {{- if not .Values.persistence.enabled }}
        - {name: data, emptyDir: {}}
        {{- end }}
        {{- if $isClustered }}
        - name: cluster-secret
          secret:
            secretName: {{ .Values.cluster.existingSecret | default $name }}
            items: [{key: {{ quote .Values.cluster.existingSecretKey }}, path: secret}]
            defaultMode: 0440
        {{- end }}
        {{- if .Values.tls.enabled }}
        - {name: tls, secret: {secretName: {{ .Values.tls.existingSecret }}, defaultMode: 0440}}
        {{- end }}
        {{- if .Values.auth.acl.enabled }}
        - {name: users, secret: {secretName: {{ .Values.auth.acl.userSecret | default (print $name "-users") }}, defaultMode: 0440}}
        {{- end }}
        {{- if include "aryavarth.hasLeaderService" . }}
        - {name: tools, emptyDir: {}}
        - name: api-access
          projected:
            sources:
              - serviceAccountToken: {path: token}
              - configMap: {name: kube-root-ca.crt}
              - downwardAPI: {items: [{path: namespace, fieldRef: {fieldPath: metadata.namespace}}]}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  {{- if .Values.persistence.enabled }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
        {{- with .Values.persistence.annotations }}
        annotations: {{- toYaml . | nindent 10 }}
        {{- end }}
      spec:
        accessModes: {{ toJson .Values.persistence.accessModes }}
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ eq . "-" | ternary "" . | quote }}
        {{- end }}
        resources:
          requests: {storage: {{ quote .Values.persistence.size }}}
  {{- end }}
