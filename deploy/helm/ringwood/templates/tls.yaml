{{- if and .Values.tls.existingSecret .Values.tls.issuerRef }}
{{- fail "tls.existingSecret and tls.issuerRef are both set; choose one source of certificates" }}
{{- end }}
{{- if and .Values.tls.enabled (not .Values.tls.existingSecret) }}
{{- $name := include "ringwood.name" . }}
{{- $secret := include "ringwood.tlsSecret" . }}
{{- $names := include "ringwood.certificateNames" . | fromJson }}
{{- if .Values.tls.issuerRef }}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}
  labels: {{- include "ringwood.labels" . | nindent 4 }}
spec:
  secretName: {{ $secret }}
  issuerRef: {{- toYaml .Values.tls.issuerRef | nindent 4 }}
  commonName: {{ $name }}
  dnsNames: {{- toYaml $names.dns | nindent 4 }}
  ipAddresses: {{- toYaml $names.ips | nindent 4 }}
  usages: [digital signature, server auth, client auth]
  privateKey: {algorithm: ECDSA, size: 256}
{{- else }}
{{- include "ringwood.requireCluster" (list . "tls.existingSecret or tls.issuerRef") }}
{{- $ca := "" }}
{{- with (lookup "v1" "Secret" .Release.Namespace (print $name "-ca")).data }}
{{- $ca = buildCustomCert (get . "tls.crt") (get . "tls.key") }}
{{- else }}
{{- $ca = genCA (print $name " CA") 3650 }}
{{- end }}
# The CA is generated once and outlives the release. No pod mounts this Secret.
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
metadata:
  name: {{ $name }}-ca
  labels: {{- include "ringwood.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
data:
  tls.crt: {{ b64enc $ca.Cert }}
  tls.key: {{ b64enc $ca.Key }}
---
{{- $inputs := list $ca.Cert $names .Values.tls.days .Values.tls.revision | toJson | sha256sum }}
{{- $kept := lookup "v1" "Secret" .Release.Namespace $secret }}
# The certificate is issued again only if its inputs change. The nodes load it without a restart.
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
metadata:
  name: {{ $secret }}
  labels: {{- include "ringwood.labels" . | nindent 4 }}
  annotations:
    checksum/inputs: {{ quote $inputs }}
data:
  {{- if eq $inputs (dig "metadata" "annotations" "checksum/inputs" "" $kept) }}
  {{- toYaml $kept.data | nindent 2 }}
  {{- else }}
  {{- $issued := genSignedCert $name $names.ips $names.dns (int .Values.tls.days) $ca }}
  ca.crt: {{ b64enc $ca.Cert }}
  tls.crt: {{ b64enc $issued.Cert }}
  tls.key: {{ b64enc $issued.Key }}
  {{- end }}
{{- end }}
{{- end }}
