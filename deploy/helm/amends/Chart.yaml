apiVersion: v2
name: amends
description: Saga compensation for AI agents on Kafka. Undoes the side effects of failed workflows, once and in order.
type: application
# The chart's own version, and the release of amends whose image it runs unless image.tag says another.
version: 1.0.0
appVersion: "1.0.0"
kubeVersion: ">=1.27.0-0"
keywords: [agents, saga, compensation, kafka, undo]
