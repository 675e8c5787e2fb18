apiVersion: v2
name: horae
description: A distributed cron that never loses a tick
type: application
version: 0.8.0
appVersion: 0.8.0
kubeVersion: ">=1.25.0-0"
