apiVersion: v2
name: meridian
description: A Redis-compatible key-value store, replicated with Raft
type: application
version: 0.8.0
appVersion: "0.8.0"
kubeVersion: ">=1.30.0-0"
