apiVersion: v2
name: campanile
description: A fault-tolerant job scheduler
version: 0.7.0
appVersion: 0.7.0
