apiVersion: v2
name: convoy
description: Distributed training of convolutional networks that survives lost workers
type: application
version: 0.1.0
appVersion: "0.1.0"
kubeVersion: ">=1.27.0-0"
