apiVersion: v2
name: nodegate
description: One address in front of many blockchain full nodes
type: application
version: 0.3.0
appVersion: 0.3.0
kubeVersion: ">=1.26.0-0"
