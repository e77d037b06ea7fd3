apiVersion: v2
name: ringwood
description: A Ringwood cluster, a distributed key-value store
type: application
version: 0.19.0
appVersion: 0.19.0
kubeVersion: ">=1.25.0-0"
