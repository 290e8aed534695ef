# server/db/etcd/config of k3s. Durations are in nanoseconds, except the two timeouts of Raft.
advertise-client-urls: https://$address:$client_port
client-transport-security:
  cert-file: $root/server/tls/etcd/server-client.crt
  client-cert-auth: true
  key-file: $root/server/tls/etcd/server-client.key
  trusted-ca-file: $root/server/tls/etcd/server-ca.crt
data-dir: $root/server/db/etcd
election-timeout: 5000
experimental-initial-corrupt-check: true
experimental-watch-progress-notify-interval: 5000000000
heartbeat-interval: 500
initial-advertise-peer-urls: https://$address:$peer_port
initial-cluster: $cluster
initial-cluster-state: $state
listen-client-http-urls: https://127.0.0.1:$http_port
listen-client-urls: https://127.0.0.1:$client_port,https://$address:$client_port
listen-metrics-urls: http://127.0.0.1:$metrics_port
listen-peer-urls: https://127.0.0.1:$peer_port,https://$address:$peer_port
log-outputs:
- stderr
logger: zap
name: $name
peer-transport-security:
  cert-file: $root/server/tls/etcd/peer-server-client.crt
  client-cert-auth: true
  key-file: $root/server/tls/etcd/peer-server-client.key
  trusted-ca-file: $root/server/tls/etcd/peer-ca.crt
snapshot-count: 10000
socket-options:
  reuse-address: true
  reuse-port: true
