apiVersion: v2
name: metallb-py
description: A MetalLB-compatible load balancer for bare-metal Kubernetes
type: application
version: 0.15.0
appVersion: v0.15.0
kubeVersion: ">= 1.27.0-0"
