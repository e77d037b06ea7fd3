image:
  # Required. Build the image from deploy/docker/Dockerfile, and push it to your registry.
  repository: ""
  # The default is the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# Whether a new image can be rolled back until `ringwood cluster upgrade finish`. Its new features
# stay off until then.
holdUpgrade: true

# With /syncz, a restarted pod is ready only once its replicas have caught up, so that the next pod can
# stop. Images before 0.19.0 need /readyz.
readinessPath: /syncz

# The number of nodes. New nodes receive their share of the data automatically.
replicas: 3
# The pods that have left the cluster through `ringwood cluster leave`. An upgrade refuses to remove
# any other pod, because it may hold data.
decommissioned: []
# An admission policy with which the API server also refuses that for `helm rollback`, `kubectl scale`
# and other tools. Switch it off only if you may not create objects outside your namespace.
scaleDownGuard: true

persistence:
  # Kubernetes cannot change these two values of an existing StatefulSet.
  size: 10Gi
  # Empty selects the default class.
  storageClass: ""

# The node fits its memory budgets to the memory limit.
resources:
  requests: {cpu: 500m, memory: 2Gi}
  limits: {memory: 2Gi}

# Any further configuration keys, for example {storage.memory_budget: 1GiB}.
config: {}
# Further variables and their sources, for example the credentials of a backup target.
extraEnv: []
extraEnvFrom: []
extraVolumes: []
extraVolumeMounts: []

service:
  type: ClusterIP
  # For the other types. `Cluster` hides the clients' addresses from allow-lists and the audit log.
  externalTrafficPolicy: Local
  annotations: {}
# Names under which clients reach the cluster, besides those of the Service.
extraHosts: []
clusterDomain: cluster.local

# The region of all pods. Install one release, with its own name, in each region.
region: ""
# Peer addresses (host:port) of an existing cluster. The pods join it instead of founding one.
join: []

redis:
  # Opens port 6379 for clients of the Redis protocol.
  enabled: false
  # With `enabled`, these open port 26379 for clients in Sentinel mode, and 7000 for cluster mode.
  # Such clients must be able to reach the pods.
  sentinel: false
  cluster: false

etcd:
  # Opens port 2379 for clients of etcd's protocol.
  enabled: false

auth:
  # A Secret with the keys `tokens` and `peer-secret`. Without one, the chart generates them.
  existingSecret: ""

tls:
  # TLS for clients, and mutual TLS between the nodes.
  enabled: true
  # Use `optional` while a running cluster moves from plain text to TLS.
  mode: required
  peerMode: required
  # A Secret with the keys `tls.crt`, `tls.key` and `ca.crt`.
  existingSecret: ""
  # A cert-manager issuer of a private CA, for example {name: my-ca, kind: ClusterIssuer}.
  # Without a Secret or an issuer, the chart generates a CA and a certificate.
  issuerRef: {}
  # The validity of a generated certificate. Raise `revision` to renew it with the same CA.
  days: 365
  revision: 1
  # A Secret whose entry `ca.crt` has the CAs that issue client certificates.
  clientCaSecret: ""

encryption:
  # A Secret whose entry `key` comes from `ringwood encryption create-key`. It switches on
  # encryption at rest. The chart never generates this key, because losing it loses the data.
  existingSecret: ""
  # A Secret of the same form, whose key encrypts backups. Without it, encrypted nodes take backups
  # only with --allow-plain.
  backupSecret: ""

audit:
  enabled: false
  # The default goes to the cluster's log collector. A file takes up to 1.1 GiB and holds keys in
  # plain text, even with encryption at rest. Give it an extra volume: on a full data volume, the
  # setting audit.on_failure=refuse would also refuse the deletes that free space.
  path: /dev/stdout

# `required` puts each pod on its own machine. `preferred` lets pods share a machine, whose loss can
# then take several replicas of a partition.
antiAffinity: required
nodeAffinity: {}
nodeSelector: {}
tolerations: []
topologySpreadConstraints: []
priorityClassName: ""
podAnnotations: {}
podLabels: {}
serviceAccount:
  annotations: {}
# On a platform that assigns users and groups itself, set the three ids to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
# The time that a node has to stop. It must exceed the configuration key `grace` (10 s).
# The chart adds the 30 s for which a terminating pod keeps running.
terminationGracePeriodSeconds: 60

monitoring:
  # Labels by which the Prometheus Operator selects the PodMonitor and the rules.
  labels: {}
  podMonitor:
    enabled: false
    # Required. A Secret whose entry `token` is a token with the role `monitor`.
    tokenSecret: ""
    interval: 15s
  # The rules and the dashboard cover all clusters. Enable them in one release only.
  rules:
    enabled: false
  dashboard:
    # A ConfigMap for Grafana's dashboard sidecar.
    enabled: false

autoscaling:
  # Adds nodes as the disks fill, and never removes one. It needs an adapter that offers
  # ringwood_capacity_used_ratio as a custom metric of the pods.
  enabled: false
  maxReplicas: 12
  # The average share of their capacity that the nodes may use.
  targetPercent: 60
