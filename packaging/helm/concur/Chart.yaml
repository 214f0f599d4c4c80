apiVersion: v2
name: concur
description: A replicated store for etcd's and ZooKeeper's clients, with a choice of consensus protocols
type: application
version: 0.2.0
appVersion: 0.2.0
# The preStop sleep action needs 1.30.
kubeVersion: ">=1.30.0-0"
