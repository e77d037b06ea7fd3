# The nodes do not use the Kubernetes API. The account can carry a cloud identity for backups.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "ringwood.name" . }}
  labels: {{- include "ringwood.labels" . | nindent 4 }}
  annotations: {{- toYaml .Values.serviceAccount.annotations | nindent 4 }}
