image:
  # Required. No image is published: build deploy/Dockerfile and push it to your registry.
  repository: ""
  # The default is the chart's appVersion.
  tag: ""
  # Always, IfNotPresent or Never. The default is that of Kubernetes.
  pullPolicy: ""
  pullSecrets: []
# Added to image.pullSecrets.
imagePullSecrets: []

# Set exactly one of these two.
# An existing Secret with files from `campanile init`: ca.pem, tokens.toml, secrets.toml, node-ID.pem and node-ID.key.
keysSecret: ""
# No authentication and no TLS: anyone who can reach a pod can read and change everything.
insecure: false

# The name of the StatefulSet and the other objects. The default is the release's name, so set it in a subchart.
# It is part of the nodes' addresses and of their volumes' names, and cannot change after the installation.
fullnameOverride: ""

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

# Makes a new cluster from a backup. The volumes must be empty.
restore:
  # One backup (LOCATION/ID) or a location, in S3 or on a volume of extraVolumeMounts.
  source: ""
  # skip, fire_once or fire_all. The default is each task's catch_up.
  catchUp: ""

# More variables, such as OTEL_* and AWS_*, in the format of a container's `env` and `envFrom`.
env: []
envFrom: []

serviceAccount:
  create: false
  # The default is the StatefulSet's name if `create` is set, and otherwise the namespace's default account.
  name: ""
  # Such as eks.amazonaws.com/role-arn.
  annotations: {}
  # Mounts a token for the Kubernetes API. The node does not need one.
  automountToken: false

# The service NAME-client, which lists only the ready pods.
clientService:
  type: ClusterIP
  annotations: {}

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
# Replaces `spread`. A constraint without a labelSelector selects the release's pods.
topologySpreadConstraints: []

# With IfHealthyBudget, a pod that is not ready can block the drain of its machine.
unhealthyPodEvictionPolicy: AlwaysAllow

# Must be longer than drain_timeout.
terminationGracePeriodSeconds: 60
podAnnotations: {}
nodeSelector: {}
tolerations: []
podLabels: {}
affinity: {}
priorityClassName: ""
# Each key replaces one of these defaults, and null removes it:
#   {runAsNonRoot: true, runAsUser: 10001, runAsGroup: 10001, fsGroup: 10001, fsGroupChangePolicy: OnRootMismatch,
#    seccompProfile: {type: RuntimeDefault}}
podSecurityContext: {}

# In the format of a pod. The init containers run before the restore. The node and the restore get the mounts.
initContainers: []
extraContainers: []
extraVolumes: []
extraVolumeMounts: []
