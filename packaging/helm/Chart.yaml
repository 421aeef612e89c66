apiVersion: v2
name: ringfence
description: A cluster of Ringfence, a Kafka-protocol broker that syncs before it acknowledges
version: 0.3.0
# For the label apps.kubernetes.io/pod-index, which is a broker's id.
kubeVersion: ">=1.28.0-0"
