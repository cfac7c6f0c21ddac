apiVersion: v2
name: keyraft
description: A group of PKCS#11 tokens whose keys are replicated with Raft
type: application
version: 0.3.0
appVersion: 0.3.0
kubeVersion: ">=1.27.0-0"
