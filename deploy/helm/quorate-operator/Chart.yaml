apiVersion: v2
name: quorate-operator
description: Runs Quorate clusters on Kubernetes.
type: application
version: 0.3.0
appVersion: 0.3.0
kubeVersion: '>=1.31.0-0'
