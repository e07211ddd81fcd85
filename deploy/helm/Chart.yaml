apiVersion: v2
name: flotilla
description: Flotilla, a linearizable, horizontally scalable key-value store
type: application
version: 0.9.0
appVersion: 0.9.0
kubeVersion: ">=1.27.0-0"
