apiVersion: v2
name: mqe-gateway
description: Reliable messaging between MQ applications and a fleet of devices that are mostly offline
type: application
version: 0.1.0
appVersion: 0.1.14
kubeVersion: ">=1.25.0-0"
