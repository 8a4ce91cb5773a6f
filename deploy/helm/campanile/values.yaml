image:
  # Required. No image is published: build deploy/Dockerfile and push it to your registry.
  repository: ""
  # The default is the chart's appVersion.
  tag: ""
  pullSecrets: []

# Set exactly one of these two.
# An existing Secret with files from `campanile init`: ca.pem, tokens.toml, secrets.toml, node-ID.pem and node-ID.key.
keysSecret: ""
# No authentication and no TLS: anyone who can reach a pod can read and change everything.
insecure: false

replicas: 3
clusterDomain: cluster.local

# Keys of the configuration file, for all nodes. Write a table as a string, such as `labels: disk=ssd`.
# A change restarts the pods one at a time.
config:
  log_format: json

# The same for single pods, by ordinal. A change applies when that pod next starts. A pod's node id is its ordinal + 1,
# unless it is set here:
#   "2": {node: 4, join: true, zone: eu-west-1c}
pods: {}

# More variables, such as OTEL_* and AWS_*, in the format of a container's `env` and `envFrom`.
env: []
envFrom: []

storage:
  size: 10Gi
  # The default is the cluster's default class. Do not use a network file system.
  className: ""

resources:
  requests: {cpu: 500m, memory: 512Mi}
  limits: {memory: 1Gi}

# What to do with a pod that cannot be spread evenly: DoNotSchedule or ScheduleAnyway.
spread:
  kubernetes.io/hostname: DoNotSchedule
  topology.kubernetes.io/zone: ScheduleAnyway

# Must be longer than drain_timeout.
terminationGracePeriodSeconds: 60
podAnnotations: {}
nodeSelector: {}
tolerations: []
