{{- if not .Values.auth.existingSecret }}
{{- include "ringwood.requireCluster" (list . "auth.existingSecret") }}
{{- $name := include "ringwood.authSecret" . }}
{{- $kept := lookup "v1" "Secret" .Release.Namespace $name | dig "data" dict }}
# Generated once. A new peer secret would reach the nodes at different times, and separate them.
# Like the volumes, the Secret outlives the release.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- include "ringwood.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
data:
  {{- range list "tokens" "peer-secret" }}
  {{ . }}: {{ get $kept . | default (randAlphaNum 48 | b64enc) | quote }}
  {{- end }}
{{- end }}
