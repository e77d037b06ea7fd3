# Three nodes on one machine. docs/deployment/containers.md has the steps.
name: ringwood

x-node: &node
  image: ringwood:local
  pull_policy: never
  # The nodes become ready together, so none may depend on the health of another.
  command:
    - serve
    - --listen=0.0.0.0:7400
    # Serves etcd's protocol to other containers, at n1:2379, n2:2379 and n3:2379.
    #- --etcd-listen=0.0.0.0:2379
    - --allowed-host=n1
    - --allowed-host=n2
    - --allowed-host=n3
    - --token-file=/run/secrets/tokens
    - --peer-listen=0.0.0.0:7410
    - --peer-secret-file=/run/secrets/peer-secret
    - --join=n1:7410,n2:7410,n3:7410
    - --bootstrap-expect=3
  environment:
    # For `docker compose exec n1 ringwood ...`.
    RINGWOOD_TOKEN_FILE: /run/secrets/tokens
    # An upgrade can be rolled back until `ringwood cluster upgrade finish`.
    RINGWOOD_CLUSTER_HOLD_UPGRADE: "true"
  secrets: [tokens, peer-secret]
  # A secret keeps its owner on the host. The node reads it as a member of the owner's group.
  group_add: ["${SECRETS_GROUP:?run ./create-secrets first}"]
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  mem_limit: 1g
  stop_grace_period: 30s
  restart: unless-stopped

# The host name is the node's name. Without `hostname`, it would change with each new container.
services:
  n1:
    <<: *node
    hostname: n1
    ports: ["127.0.0.1:7401:7400"]
    volumes: ["n1:/var/lib/ringwood"]
  n2:
    <<: *node
    hostname: n2
    ports: ["127.0.0.1:7402:7400"]
    volumes: ["n2:/var/lib/ringwood"]
  n3:
    <<: *node
    hostname: n3
    ports: ["127.0.0.1:7403:7400"]
    volumes: ["n3:/var/lib/ringwood"]

volumes:
  n1:
  n2:
  n3:

secrets:
  tokens:
    file: secrets/tokens
  peer-secret:
    file: secrets/peer-secret
