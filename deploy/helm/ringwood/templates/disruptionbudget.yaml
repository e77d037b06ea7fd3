# With three replicas, every partition keeps its quorum while one node is away.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "ringwood.name" . }}
  labels: {{- include "ringwood.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "ringwood.selector" . | nindent 6 }}
