# The entry point for clients.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "ringwood.name" . }}
  labels: {{- include "ringwood.labels" . | nindent 4 }}
  annotations: {{- toYaml .Values.service.annotations | nindent 4 }}
spec:
  type: {{ .Values.service.type }}
  {{- if ne .Values.service.type "ClusterIP" }}
  externalTrafficPolicy: {{ .Values.service.externalTrafficPolicy }}
  {{- end }}
  selector: {{- include "ringwood.selector" . | nindent 4 }}
  ports:
    - {name: client, port: 7400, targetPort: client}
    {{- if (.Values.etcd).enabled }}
    - {name: etcd, port: 2379, targetPort: etcd}
    {{- end }}
    {{- if .Values.redis.enabled }}
    - {name: redis, port: 6379, targetPort: redis}
    {{- if .Values.redis.sentinel }}
    - {name: redis-sentinel, port: 26379, targetPort: redis-sentinel}
    {{- end }}
    {{- if .Values.redis.cluster }}
    - {name: redis-cluster, port: 7000, targetPort: redis-cluster}
    {{- end }}
    {{- end }}
---
# Gives each pod a DNS name.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "ringwood.name" . }}-peers
  labels: {{- include "ringwood.labels" . | nindent 4 }}
spec:
  clusterIP: None
  # The pods must find each other before they can become ready.
  publishNotReadyAddresses: true
  selector: {{- include "ringwood.selector" . | nindent 4 }}
  ports:
    - {name: client, port: 7400, targetPort: client}
    - {name: peer, port: 7410, targetPort: peer}
