{{- $name := include "ringwood.name" . -}}
{{- $scheme := ternary "https" "http" .Values.tls.enabled -}}
{{- $secrets := dict "auth" (include "ringwood.authSecret" .) -}}
{{- if .Values.tls.enabled }}{{ $_ := set $secrets "tls" (include "ringwood.tlsSecret" .) }}{{ end -}}
{{- with .Values.encryption.existingSecret }}{{ $_ := set $secrets "encryption" . }}{{ end -}}
{{- with .Values.encryption.backupSecret }}{{ $_ := set $secrets "backup" . }}{{ end -}}
{{- with .Values.tls.clientCaSecret }}{{ $_ := set $secrets "client-ca" . }}{{ end -}}
{{- $replicas := include "ringwood.replicas" . | int -}}
{{- $scaleDownFrom := $replicas -}}
{{- range .Values.decommissioned -}}
{{- if has (printf "%s-%d" $name $scaleDownFrom) $.Values.decommissioned }}{{ $scaleDownFrom = add1 $scaleDownFrom }}{{ end -}}
{{- end -}}
{{- $pauseSeconds := 30 -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "ringwood.labels" . | nindent 4 }}
  {{- if gt $scaleDownFrom $replicas }}
  annotations:
    # The admission policy permits a reduction between these numbers of pods, because the pods beyond
    # `replicas` have left the cluster.
    ringwood/scale-down-from: {{ quote $scaleDownFrom }}
    ringwood/scale-down-to: {{ quote $replicas }}
    {{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
    # The permission holds only for this generation. A later rollback to this revision may meet new
    # nodes with the same names.
    ringwood/scale-down-generation: {{ .metadata.generation | int | quote }}
    {{- end }}
  {{- end }}
spec:
  serviceName: {{ $name }}-peers
  replicas: {{ $replicas }}
  # No pod is ready before the pods have found each other. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  # Halts an update if a new pod fails soon after it became ready. Some releases of Kubernetes ignore
  # this field with the policy Parallel, so the pause between two nodes comes from the preStop hook.
  minReadySeconds: 30
  selector:
    matchLabels: {{- include "ringwood.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "ringwood.selector" . | nindent 8 }}
        {{- with .Values.podLabels }}{{ toYaml . | nindent 8 }}{{ end }}
      annotations: {{- toYaml .Values.podAnnotations | nindent 8 }}
    spec:
      serviceAccountName: {{ $name }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ add .Values.terminationGracePeriodSeconds $pauseSeconds }}
      securityContext: {{- toYaml .Values.podSecurityContext | nindent 8 }}
      {{- range $key, $value := pick .Values "nodeSelector" "tolerations" "topologySpreadConstraints" "priorityClassName" }}
      {{- if $value }}
      {{ $key }}: {{ toJson $value }}
      {{- end }}
      {{- end }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      affinity:
        {{- with .Values.nodeAffinity }}
        nodeAffinity: {{- toYaml . | nindent 10 }}
        {{- end }}
        podAntiAffinity:
          {{- $selector := dict "matchLabels" (include "ringwood.selector" . | fromYaml) }}
          {{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $selector }}
          {{- if eq .Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution: {{- list $term | toYaml | nindent 12 }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm: {{- toYaml $term | nindent 16 }}
          {{- end }}
      containers:
        - name: ringwood
          {{- $repository := required "set image.repository to an image that you built from deploy/docker/Dockerfile" .Values.image.repository }}
          image: {{ print $repository ":" (.Values.image.tag | default .Chart.AppVersion) | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: {{- include "ringwood.arguments" . | nindent 12 }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            {{- /* With --reuse-values from an earlier chart, the value is absent. */}}
            {{- if ne (toString .Values.holdUpgrade) "false" }}
            - name: RINGWOOD_CLUSTER_HOLD_UPGRADE
              value: "true"
            {{- end }}
            # These configure client commands that run through `kubectl exec`.
            - name: RINGWOOD_URL
              value: {{ $scheme }}://$(POD_NAME).{{ include "ringwood.podDomain" . }}:7400
            - name: RINGWOOD_TOKEN_FILE
              value: /etc/ringwood/auth/tokens
            {{- if .Values.tls.enabled }}
            - name: RINGWOOD_CA_CERT
              value: /etc/ringwood/tls/ca.crt
            {{- end }}
            {{- with .Values.extraEnv }}{{ toYaml . | nindent 12 }}{{ end }}
          {{- with .Values.extraEnvFrom }}
          envFrom: {{- toYaml . | nindent 12 }}
          {{- end }}
          ports:
            - {name: client, containerPort: 7400}
            - {name: peer, containerPort: 7410}
            {{- if (.Values.etcd).enabled }}
            - {name: etcd, containerPort: 2379}
            {{- end }}
            {{- if .Values.redis.enabled }}
            - {name: redis, containerPort: 6379}
            {{- if .Values.redis.sentinel }}
            - {name: redis-sentinel, containerPort: 26379}
            {{- end }}
            {{- if .Values.redis.cluster }}
            - {name: redis-cluster, containerPort: 7000}
            {{- end }}
            {{- end }}
          # /livez succeeds while the node recovers or waits for its peers, so no startup probe is needed.
          livenessProbe:
            httpGet: {path: /livez, port: client, scheme: {{ upper $scheme }}}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 12
          # Rolling updates and the disruption budget stop the next pod once this one is ready.
          readinessProbe:
            httpGet: {path: {{ .Values.readinessPath | default "/syncz" }}, port: client, scheme: {{ upper $scheme }}}
            periodSeconds: 5
            timeoutSeconds: 5
          # Gives clients and leaders time to return to the node that restarted before this one.
          # Meanwhile the Service sends no new connections to this pod.
          lifecycle:
            preStop:
              sleep: {seconds: {{ $pauseSeconds }}}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/ringwood}
            # A Secret is mounted as a directory, so that the node sees changes to it.
            {{- range $volume, $_ := $secrets }}
            - {name: {{ $volume }}, mountPath: /etc/ringwood/{{ $volume }}, readOnly: true}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        {{- range $volume, $secret := $secrets }}
        - name: {{ $volume }}
          secret:
            secretName: {{ quote $secret }}
            defaultMode: 288 # 0440
            {{- if eq $volume "client-ca" }}
            # The Secret of a CA may also hold its private key.
            items: [{key: ca.crt, path: ca.crt}]
            {{- end }}
        {{- end }}
        {{- with .Values.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.persistence.size }}
