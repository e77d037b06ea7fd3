# Adds TLS for clients and between the nodes. `./create-secrets --tls` creates the certificates and
# selects this file.
x-tls: &tls
  RINGWOOD_TLS_CERT: /etc/ringwood/tls/tls.crt
  RINGWOOD_TLS_KEY: /etc/ringwood/tls/tls.key
  # Accepts the client certificates of `ringwood cert create --client NAME --dir secrets/certs`.
  #RINGWOOD_TLS_CLIENT_CA: /etc/ringwood/tls/ca.crt
  RINGWOOD_CLUSTER_PEER_TLS_CERT: /etc/ringwood/tls/tls.crt
  RINGWOOD_CLUSTER_PEER_TLS_KEY: /etc/ringwood/tls/tls.key
  RINGWOOD_CLUSTER_PEER_TLS_CA: /etc/ringwood/tls/ca.crt
  # For the health check and other client commands in the container.
  RINGWOOD_URL: https://localhost:7400
  RINGWOOD_CA_CERT: /etc/ringwood/tls/ca.crt

# Each node mounts a directory, so that it sees a renewed certificate. No node gets the CA's key.
services:
  n1:
    environment: *tls
    volumes: ["./secrets/certs/n1:/etc/ringwood/tls:ro"]
  n2:
    environment: *tls
    volumes: ["./secrets/certs/n2:/etc/ringwood/tls:ro"]
  n3:
    environment: *tls
    volumes: ["./secrets/certs/n3:/etc/ringwood/tls:ro"]
