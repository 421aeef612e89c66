# Required: NAME:TAG of the image that you built from the Dockerfile.
image: ""
imagePullSecrets: []

# Broker ids are the pods' ordinals, from 0. Decommission a broker before you scale it away.
replicas: 3
# The CPU limit sets the number of shards, and the memory limit their buffers.
resources:
  limits: { cpu: 4, memory: 10Gi }
# Per broker; fixed after the installation. Each volume needs at least one shard.
volumes:
  count: 1
  size: 100Gi
  storageClass: ""

# The path of packaging/seccomp.json below each kubelet's seccomp directory, which allows io_uring.
# If empty, brokers run under the runtime's default profile, with the slower portable driver.
seccompProfile: ""

# What broker.rack is: none, node, or zone (Kubernetes 1.35, or the feature gate PodTopologyLabelsAdmission).
rack: none
# Whether each broker, and each etcd member, needs a node to itself.
onePerNode: true
nodeSelector: {}
tolerations: []
podAnnotations: {}
# These two apply to the brokers, the mirror and the chart's etcd.
podLabels: {}
priorityClassName: ""

# Broker settings, such as `log.retention.ms: 30d`. A change restarts the brokers one at a time.
config: {}
# A Secret whose keys are settings as variables, such as RINGFENCE_SASL_BOOTSTRAP_PASSWORD.
envSecret: ""
# Rebuilds the metadata in an empty etcd from the brokers' volumes.
recoverMetadata: false
# New, empty claims that take the place of lost ones, such as data-1-ringfence-2. A pod reads this when it starts.
replaceClaims: []

clusterDomain: cluster.local
# The address given to Kafka clients, such as broker-$(RINGFENCE_NODE_ID).example.com:9092. Default: the pod's name.
advertisedKafka: ""

# A second Kafka listener for clients outside Kubernetes, with a Service for each broker.
external:
  # LoadBalancer, NodePort, or ClusterIP behind a gateway of your own. If empty, there is no such listener.
  type: ""
  # The name given to those clients, such as broker-$(RINGFENCE_NODE_ID).example.com. Default with NodePort: the node's IP address.
  host: ""
  port: 9094
  # With NodePort, clients reach broker N at this port plus N.
  firstNodePort: 31090
  # For each Service. $(RINGFENCE_NODE_ID) stands for its broker's id.
  annotations: {}
  # The networks that a LoadBalancer admits.
  sourceRanges: []
  # Allows the listener although clients need neither a login nor a certificate.
  allowAnonymous: false

# A pod that runs `ringfence mirror run`, which copies another cluster's topics into this one.
# It reads its Secrets when it starts: after a change, use `kubectl rollout restart`. Its /metrics has no TLS or login.
mirror:
  enabled: false
  # Required with it: HOST:PORT of the source's Kafka listeners, separated by commas.
  source: ""
  # Regular expressions for whole topic names. If empty, all topics are copied.
  topics: []
  # Further arguments, such as --access or --exclude=scratch.*.
  extraArgs: []
  # A Secret whose client.properties has the source's settings for TLS and SASL. Its keys are files in /secrets/source.
  sourceSecret: ""
  # The same for this cluster, in /secrets/target; required if clients need a login or a certificate.
  # The CA of tls.secret is /secrets/tls/ca.pem.
  targetSecret: ""
  resources:
    requests: { cpu: 500m, memory: 512Mi }
  nodeSelector: {}
  tolerations: []
  podAnnotations: {}

# For the Prometheus Operator.
serviceMonitor:
  enabled: false
  # The labels that your Prometheus selects.
  labels: {}
  interval: 15s
  # With tls.sasl: a Secret with the username and password of a user who may describe the cluster.
  loginSecret: ""

tls:
  # A Secret with ca.pem, and broker-ID.pem and broker-ID.key for each broker. It puts TLS on all listeners.
  secret: ""
  # Required with it: the NAME in the certificates' URI:urn:ringfence:broker:NAME:ID, which no other cluster of that CA has.
  clusterName: ""
  # Whether clients and the console must log in.
  sasl: false

etcd:
  # HOST:PORT of each member of an existing etcd. If empty, the chart runs three members.
  endpoints: []
  prefix: ringfence
  # A Secret with ca.crt, tls.crt and tls.key, for mutual TLS with etcd.
  tlsSecret: ""
  # Allows logins and ACLs without it, although the network can then read and change them.
  allowPlaintext: false
  # The rest is for the chart's own members. Required: NAME:TAG of an image with `etcd` in its PATH.
  image: ""
  size: 8Gi
  storageClass: ""
  resources:
    requests: { cpu: 200m, memory: 512Mi }
  nodeSelector: {}
  tolerations: []
