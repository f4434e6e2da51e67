apiVersion: v2
name: milepost
description: Kafka-compatible brokers that store records in object storage, in several availability zones
type: application
# build.sh sets both versions to that in Cargo.toml.
version: 0.0.0
appVersion: 0.0.0
kubeVersion: ">=1.30.0-0"
