replicas: 3              # nodes of the cluster
image: flotilla:0.9.0
storage: 10Gi            # volume of each node; cannot be changed after the installation
storageClass: ""         # "": the default class
resources: {}            # requests and limits of each node
memory: ""               # --memory of each node, such as 2Gi; "": the limit in resources, or half of the machine
cores: 0                 # --cores of each node; 0: the CPU limit in resources, or else the request, or else 2
secrets: []              # Secrets that together have ca.crt, tls.crt, tls.key and gossip.key
insecure: false          # true: run without secrets, so that whatever reaches the pods can read and write all data
clusterName: ""          # --cluster-name; "": the namespace and the name of the StatefulSet, as NAMESPACE/NAME
extraArgs: []            # more flags of "flotilla start"

# How nodes are spread over machines and zones.
spread:
  kubernetes.io/hostname: DoNotSchedule
  topology.kubernetes.io/zone: ScheduleAnyway

# Used when the cluster is created, and ignored after that.
copies: 3                # of all data; at most as many as nodes
shards: 1024
hash: xxhash             # or slots, for Redis Cluster clients
groups: auto             # or a fixed number
