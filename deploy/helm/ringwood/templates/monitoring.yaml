{{- $name := include "ringwood.name" . }}
{{- if .Values.monitoring.podMonitor.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}
  labels:
    {{- include "ringwood.labels" . | nindent 4 }}
    {{- with .Values.monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  selector:
    matchLabels: {{- include "ringwood.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: client
      interval: {{ .Values.monitoring.podMonitor.interval }}
      # Keeps Ringwood's label `namespace`, which the Kubernetes namespace would replace.
      honorLabels: true
      # A pod's name is stable, and its address is not.
      relabelings:
        - {action: replace, sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance}
      authorization:
        credentials:
          name: {{ required "set monitoring.podMonitor.tokenSecret to a Secret with a token of the role monitor" .Values.monitoring.podMonitor.tokenSecret | quote }}
          key: token
      {{- if .Values.tls.enabled }}
      scheme: https
      tlsConfig:
        serverName: {{ $name }}.{{ .Release.Namespace }}.svc
        ca:
          secret: {name: {{ include "ringwood.tlsSecret" . | quote }}, key: ca.crt}
      {{- end }}
{{- end }}
{{- if .Values.monitoring.rules.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  labels:
    {{- include "ringwood.labels" . | nindent 4 }}
    {{- with .Values.monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec: {{- .Files.Get "files/alerts.yml" | nindent 2 }}
{{- end }}
{{- if .Values.monitoring.dashboard.enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-dashboard
  labels:
    {{- include "ringwood.labels" . | nindent 4 }}
    grafana_dashboard: "1"
data:
  ringwood.json: | {{- .Files.Get "files/dashboard.json" | nindent 4 }}
{{- end }}
