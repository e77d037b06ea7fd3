{{/* The prefix of all object names. It leaves room for the suffixes that Kubernetes appends. */}}
{{- define "ringwood.name" -}}
{{- $name := ternary .Release.Name (print .Release.Name "-ringwood") (contains "ringwood" .Release.Name) -}}
{{- if gt (len $name) 52 -}}
{{- fail (printf "the name %s is longer than 52 characters; choose a shorter release name" $name) -}}
{{- end -}}
{{- $name -}}
{{- end -}}

{{- define "ringwood.selector" -}}
app.kubernetes.io/name: ringwood
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "ringwood.labels" -}}
{{ include "ringwood.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end -}}

{{/* The DNS domain in which each pod has its name. */}}
{{- define "ringwood.podDomain" -}}
{{ include "ringwood.name" . }}-peers.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{/* The names under which clients reach the Service, separated by spaces. */}}
{{- define "ringwood.hosts" -}}
{{- $name := include "ringwood.name" . -}}
{{- $service := print $name "." .Release.Namespace -}}
{{- $own := list $name $service (print $service ".svc") (print $service ".svc." .Values.clusterDomain) -}}
{{- concat $own .Values.extraHosts | join " " -}}
{{- end -}}

{{/*
The names and addresses in the nodes' certificate, as JSON. Nodes recognize each other by
node.ringwood.internal, and localhost is for `kubectl port-forward`.
*/}}
{{- define "ringwood.certificateNames" -}}
{{- $dns := list "node.ringwood.internal" "localhost" (print "*." (include "ringwood.podDomain" .)) -}}
{{- $ips := list "127.0.0.1" -}}
{{- range include "ringwood.hosts" . | splitList " " -}}
{{- if regexMatch "^[0-9.]+$|:" . }}{{ $ips = append $ips . }}{{ else }}{{ $dns = append $dns . }}{{ end -}}
{{- end -}}
{{- dict "dns" $dns "ips" $ips | toJson -}}
{{- end -}}

{{- define "ringwood.authSecret" -}}
{{ .Values.auth.existingSecret | default (print (include "ringwood.name" .) "-auth") }}
{{- end -}}

{{- define "ringwood.tlsSecret" -}}
{{ .Values.tls.existingSecret | default (print (include "ringwood.name" .) "-tls") }}
{{- end -}}

{{/*
Takes the root context and the values that avoid generated secrets. Fails if the templates cannot
read the cluster. They would then replace the secrets of a running release with new ones.
*/}}
{{- define "ringwood.requireCluster" -}}
{{- /* With a connection, even an empty list is an object with fields. */ -}}
{{- if not (lookup "v1" "PersistentVolumeClaim" (first .).Release.Namespace "") -}}
{{- fail (printf "the chart cannot read the cluster, so each rendering would generate other secrets, and the nodes would reject each other and their clients. With `helm template` or Argo CD, set %s. For a preview, use --dry-run=server" (last .)) -}}
{{- end -}}
{{- end -}}

{{/*
The number of pods that may hold data. The volumes give it while there is no StatefulSet, as after
`helm uninstall`, and while the StatefulSet is scaled to zero.
*/}}
{{- define "ringwood.existingPods" -}}
{{- $name := include "ringwood.name" . -}}
{{- $count := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "spec" "replicas" 0 | int -}}
{{- if not $count -}}
{{- range lookup "v1" "PersistentVolumeClaim" .Release.Namespace "" | dig "items" list -}}
{{- $ordinal := trimPrefix (print "data-" $name "-") .metadata.name -}}
{{- if and (ne $ordinal .metadata.name) (regexMatch "^[0-9]+$" $ordinal) -}}
{{- $count = add1 (atoi $ordinal) | max $count -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- $count -}}
{{- end -}}

{{/*
The number of pods. With autoscaling, an upgrade keeps the existing number, and the autoscaler raises
it to `replicas`. Helm 4 refuses to change a field that the autoscaler has written.
*/}}
{{- define "ringwood.replicas" -}}
{{- $existing := include "ringwood.existingPods" . | int -}}
{{- $wanted := int .Values.replicas -}}
{{- if and .Values.autoscaling.enabled $existing -}}
{{- $wanted = $existing -}}
{{- end -}}
{{- range untilStep $wanted $existing 1 -}}
{{- $pod := printf "%s-%d" (include "ringwood.name" $) . -}}
{{- if not (has $pod $.Values.decommissioned) -}}
{{- fail (printf "replicas=%d would remove %s, which may hold data. To keep the pods, set replicas=%d. To remove this one, run `ringwood cluster leave %s --wait`, then add it to the value `decommissioned`" $wanted $pod $existing $pod) -}}
{{- end -}}
{{- end -}}
{{- $wanted -}}
{{- end -}}

{{/* The arguments of a node, as a YAML list. */}}
{{- define "ringwood.arguments" -}}
{{- $name := include "ringwood.name" . -}}
{{- $domain := include "ringwood.podDomain" . -}}
{{- /*
Only the first three pods can found the cluster. Pods that are added later therefore cannot found a
second one, and a cluster of three or more grows without restarts.
*/ -}}
{{- $founders := list -}}
{{- range until (min 3 .Values.replicas | int) -}}
{{- $founders = append $founders (printf "%s-%d.%s:7410" $name . $domain) -}}
{{- end -}}
- serve
- --data-dir=/var/lib/ringwood/data
- --name=$(POD_NAME)
- --listen=0.0.0.0:7400
{{- if (.Values.etcd).enabled }}
- --etcd-listen=0.0.0.0:2379
{{- end }}
{{- if .Values.redis.enabled }}
- --resp-listen=0.0.0.0:6379
{{- if .Values.redis.sentinel }}
- --set=resp.sentinel_listen=0.0.0.0:26379
{{- end }}
{{- if .Values.redis.cluster }}
- --set=resp.cluster_listen=0.0.0.0:7000
{{- end }}
{{- end }}
{{- range include "ringwood.hosts" . | splitList " " }}
- {{ print "--allowed-host=" . | quote }}
{{- end }}
- --token-file=/etc/ringwood/auth/tokens
- --peer-listen=0.0.0.0:7410
- --peer-advertise=$(POD_NAME).{{ $domain }}:7410
- --peer-secret-file=/etc/ringwood/auth/peer-secret
{{- with .Values.region }}
- {{ print "--region=" . | quote }}
{{- end }}
{{- if .Values.join }}
- {{ print "--join=" (join "," .Values.join) | quote }}
{{- else }}
- --join={{ join "," $founders }}
- --bootstrap-expect={{ len $founders }}
{{- end }}
{{- if .Values.tls.enabled }}
- --tls-cert=/etc/ringwood/tls/tls.crt
- --tls-key=/etc/ringwood/tls/tls.key
- --tls-mode={{ .Values.tls.mode }}
- --peer-tls-cert=/etc/ringwood/tls/tls.crt
- --peer-tls-key=/etc/ringwood/tls/tls.key
- --peer-tls-ca=/etc/ringwood/tls/ca.crt
- --peer-tls-mode={{ .Values.tls.peerMode }}
{{- end }}
{{- if .Values.tls.clientCaSecret }}
{{- if not .Values.tls.enabled }}{{ fail "tls.clientCaSecret needs tls.enabled" }}{{ end }}
- --tls-client-ca=/etc/ringwood/client-ca/ca.crt
{{- end }}
{{- if .Values.encryption.existingSecret }}
- --encryption-key-file=/etc/ringwood/encryption/key
{{- end }}
{{- if .Values.encryption.backupSecret }}
- --backup-key-file=/etc/ringwood/backup/key
{{- end }}
{{- if .Values.audit.enabled }}
- --audit-log={{ .Values.audit.path }}
- --set=audit.rotate_size=64MiB
{{- end }}
{{- include "ringwood.settings" (list "" .Values.config) }}
{{- end -}}

{{/* Takes a prefix and a map of configuration keys, which may be nested, and lists a --set for each. */}}
{{- define "ringwood.settings" -}}
{{- $prefix := first . -}}
{{- range $key, $value := last . -}}
{{- if kindIs "map" $value -}}
{{- include "ringwood.settings" (list (print $prefix $key ".") $value) -}}
{{- else -}}
{{- /* Helm would print a large number with an exponent. */ -}}
{{- $text := ternary (toJson $value) (join "," $value) (kindIs "float64" $value) }}
- {{ printf "--set=%s%s=%s" $prefix $key $text | quote }}
{{- end -}}
{{- end -}}
{{- end -}}
