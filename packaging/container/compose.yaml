# Three nodes on one machine, without TLS or authentication, for development. It needs the image that Containerfile describes.
# The variable creates the cluster, so set it only at the first start.
#
#   CONCUR_INITIAL_CLUSTER_STATE=new docker compose -f packaging/container/compose.yaml up -d
#   docker compose -f packaging/container/compose.yaml exec n1 concur status
#   etcdctl put hello world
name: concur

x-node: &node
  image: concur
  # A registry's image of that name would be another program.
  pull_policy: never
  command: [serve, "--nodes=n1,n2,n3", --insecure, --auto-compaction-retention=1h]
  environment: [CONCUR_INITIAL_CLUSTER_STATE]
  restart: unless-stopped

services:
  n1: {<<: *node, hostname: n1, volumes: ["n1:/var/lib/concur"], ports: ["127.0.0.1:2379:2379"]}
  n2: {<<: *node, hostname: n2, volumes: ["n2:/var/lib/concur"], ports: ["127.0.0.1:22379:2379"]}
  n3: {<<: *node, hostname: n3, volumes: ["n3:/var/lib/concur"], ports: ["127.0.0.1:32379:2379"]}

volumes: {n1: {}, n2: {}, n3: {}}
