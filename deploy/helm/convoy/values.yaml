image:
  # The repository you pushed the image to. The image is not in any public registry.
  repository: convoy
  # Defaults to the chart's appVersion plus -cuda, or plus -cpu if agents.gpus is 0.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

clusterDomain: cluster.local

# Applies to all pods. The image runs as user 65532; change these if a shared disk needs another id.
podSecurityContext:
  runAsNonRoot: true
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault

coordinators:
  # Three coordinators tolerate the loss of one.
  replicas: 3
  # Wait for a backup instead of creating an empty cluster. No effect once the cluster exists.
  recover: false
  storage:
    size: 10Gi
    # Leave empty for the default storage class. Choose a class with fast fsync.
    className: ""
  resources:
    requests:
      cpu: 100m
      memory: 256Mi
  nodeSelector: {}
  tolerations: []
  # By default, coordinators prefer to run on different nodes.
  affinity: {}
  # A Secret with webhook URLs and keys. Its entries are mounted as files in /etc/convoy-webhooks.
  webhookSecret: ""
  # Environment variables, such as https_proxy for webhooks.
  env: []
  # Extra lines for coordinator.toml, such as [timings] or [[webhooks]].
  config: ""

agents:
  replicas: 2
  # GPUs (nvidia.com/gpu) per agent, with one worker per GPU. Set to 0 to train on CPUs.
  gpus: 1
  # Workers per agent when training on CPUs.
  slots: 1
  # How long an evicted agent waits for its jobs to continue without it.
  drainSeconds: 60
  # Size of /dev/shm, which NCCL uses within a node. It counts toward the pod's memory.
  shmSize: 2Gi
  # Use the host network, with at most one agent per node. Requires the Pod Security level
  # `privileged`.
  hostNetwork: false
  # The interface that workers use to reach each other. Defaults to the one with the pod's address.
  interface: ""
  rdma:
    # The resource name of your RDMA device plugin, such as rdma/hca_shared_devices_a.
    resource: ""
    count: 1
  # For checkpoints, logs and uploaded data.
  storage:
    size: 100Gi
    className: ""
  # The default request is 2 CPUs and 8Gi of memory per GPU. A request or limit here replaces that
  # resource's default. Decoding photos needs more CPUs.
  resources: {}
  runtimeClassName: ""
  nodeSelector: {}
  tolerations:
    - {key: nvidia.com/gpu, operator: Exists, effect: NoSchedule}
  affinity: {}
  podAnnotations: {}
  # Environment variables that workers inherit, such as NCCL_IB_HCA or AWS_ACCESS_KEY_ID.
  env: []
  # Extra volumes, such as a shared disk with datasets.
  volumes: []
  volumeMounts: []
  # Extra lines for agent.toml, such as member_folders or [labels].
  config: ""

tls:
  # Convoy's programs always use the cluster's own certificate authority. If you name a Secret of
  # type kubernetes.io/tls here, browsers are served its certificate instead.
  siteSecret: ""

# For the dashboard and the CLI. The annotations that set the backend protocols are specific to
# ingress-nginx, which is retired. As an alternative, docs/how-to/run-on-kubernetes.md describes
# TLS passthrough.
ingress:
  enabled: false
  host: ""
  className: ""
  # A Secret of type kubernetes.io/tls for the host. Leave empty for the controller's default.
  tlsSecret: ""
  annotations: {}

# For the Prometheus operator.
serviceMonitor:
  enabled: false
  # A Secret with the keys `coordinators` (from `convoy token --read-only`) and `agents` (from
  # `convoy token --for-agents`).
  tokenSecret: ""
  labels: {}
