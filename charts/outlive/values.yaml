# Outlive's own image, as you have built it from deploy/Containerfile.
outliveImage: outlive:0.1.0

# The service: its image, its whole command line (the image's ENTRYPOINT is not used), and the port that it listens on.
image: ""
command: []
port: 8080
# "tcp" for anything but HTTP. That needs `files`.
protocol: http
env: {}
envFrom: []
# A path that answers 2xx once the service is ready. Without one, it is ready once it listens.
ready: ""

# The directory that the service writes to, such as /pb_data. Without one, requests are replicated.
files: ""
# Another directory in the image, with the files to begin with. Without one, the service begins with none.
initialFiles: ""
# Further settings, as in outlive.toml. Each can also be given in `env`, as OUTLIVE_SNAPSHOT_DRIVER is.
settings: ""

replicas: 3
# "required" gives each replica a node of its own. With "preferred", two may share one, and be lost together.
spread: required
# Seconds for which a node may be NotReady before its replica is replaced.
lostAfter: 60
nodeSelector: {}

# Each replica needs room for three copies of the files, and for 1 GiB of log. Local disks are best.
storage:
  size: 10Gi
  className: ""
# For the service and Outlive together: they share a container.
resources:
  requests: {cpu: 100m, memory: 256Mi}

user: 65532
readOnlyRoot: true
serviceType: ClusterIP
networkPolicy: true
# Lead clients who dial a pod at `port` to Outlive. This takes NET_ADMIN, which restricted namespaces refuse.
redirect: false
# A Secret with ca.crt, tls.crt and tls.key, for the DNS name replica.outlive.invalid. Without one, Helm makes it.
# Give one if your tool runs `helm template`, as Argo CD does: each run would make new keys.
tlsSecret: ""
imagePullPolicy: IfNotPresent
imagePullSecrets: []

# `helm test` posts `body` as JSON to the path `write`, deletes the leader's pod, and expects the same at `read`.
test:
  write: ""
  body: "{}"
  read: ""
