{{- if .Values.autoscaling.enabled }}
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: {{ include "ringwood.name" . }}
  labels: {{- include "ringwood.labels" . | nindent 4 }}
spec:
  scaleTargetRef:
    apiVersion: apps/v1
    kind: StatefulSet
    name: {{ include "ringwood.name" . }}
  minReplicas: {{ .Values.replicas }}
  # An autoscaler removes the pods above its maximum, even if scaling down is disabled.
  maxReplicas: {{ max .Values.autoscaling.maxReplicas .Values.replicas (include "ringwood.replicas" .) }}
  metrics:
    - type: Pods
      pods:
        metric: {name: ringwood_capacity_used_ratio}
        target: {type: AverageValue, averageValue: {{ mul .Values.autoscaling.targetPercent 10 }}m}
  behavior:
    # Compactions and moves raise disk use for a while, so only a lasting rise adds a node.
    scaleUp:
      stabilizationWindowSeconds: 1800
      policies: [{type: Pods, value: 1, periodSeconds: 1800}]
    # A node must be decommissioned before its pod is removed.
    scaleDown:
      selectPolicy: Disabled
{{- end }}
