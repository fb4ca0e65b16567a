apiVersion: v2
name: outlive
description: Keep a stateful service alive when its node dies, without a change to its image
version: 0.1.0
appVersion: "0.1.0"
kubeVersion: ">=1.30.0-0"
