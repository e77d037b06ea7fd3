apiVersion: v2
name: ringwood
description: A Ringwood cluster, a distributed key-value store
type: application
version: 0.20.0
appVersion: 0.20.0
kubeVersion: ">=1.30.0-0"
