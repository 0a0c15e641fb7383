apiVersion: v2
name: nodegate
description: A load balancer and API firewall for blockchain nodes
type: application
version: 0.10.0
appVersion: 0.10.0
kubeVersion: ">=1.26.0-0"
