apiVersion: v2
name: campanile
description: A fault-tolerant job scheduler
version: 0.1.0
appVersion: 0.1.0
