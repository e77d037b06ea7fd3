{{- /* With --reuse-values from an earlier chart, the value is absent. */}}
{{- if ne (toString .Values.scaleDownGuard) "false" }}
{{- $name := include "ringwood.name" . }}
{{- $policy := print $name "." .Release.Namespace }}
# The API server refuses to remove a pod that may hold data. The check in the templates is not
# enough, because `helm rollback`, `kubectl scale` and Argo CD change the number of pods without it.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $policy }}
  labels: {{- include "ringwood.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    namespaceSelector:
      matchLabels: {kubernetes.io/metadata.name: {{ quote .Release.Namespace }}}
    resourceRules:
      - apiGroups: [apps]
        apiVersions: [v1]
        operations: [UPDATE]
        resources: [statefulsets, statefulsets/scale]
        resourceNames: [{{ quote $name }}]
  variables:
    # A Scale object omits a count of zero.
    - name: before
      expression: oldObject.?spec.?replicas.orValue(0)
    - name: after
      expression: object.?spec.?replicas.orValue(0)
    # statefulset.yaml explains these annotations.
    - name: areDecommissioned
      expression: >-
        variables.before <= int(object.metadata.?annotations[?'ringwood/scale-down-from'].orValue('0')) &&
        variables.after >= int(object.metadata.?annotations[?'ringwood/scale-down-to'].orValue('0'))
    - name: isCurrent
      expression: >-
        object.metadata.?annotations[?'ringwood/scale-down-generation'].orValue('any')
        in ['any', string(oldObject.metadata.generation)]
  validations:
    # Zero stops the whole cluster, so no node takes the others for lost.
    - expression: variables.after >= variables.before || variables.after == 0 || (variables.areDecommissioned && variables.isCurrent)
      messageExpression: >-
        'replicas=' + string(variables.after) + ' would remove {{ $name }}-' + string(variables.before - 1) +
        ', which may hold data. To keep the pods, upgrade with replicas=' + string(variables.before) +
        '. To remove one, run `ringwood cluster leave`, and upgrade with the pod in the value `decommissioned`'
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $policy }}
  labels: {{- include "ringwood.labels" . | nindent 4 }}
spec:
  policyName: {{ $policy }}
  validationActions: [Deny]
{{- end }}
