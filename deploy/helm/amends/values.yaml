# Every value there is, with its default. values.schema.json refuses any other name.
# No secret is a value here: secrets are named, and Kubernetes hands them to the pods.

nameOverride: ""
fullnameOverride: ""

image:
  repository: amends
  # The chart's appVersion where empty.
  tag: ""
  # sha256:…; beats the tag.
  digest: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# AMENDS_MODE of every part: enforce, observe (fold and tell, undo nothing) or off.
mode: enforce

kafka:
  # host:port, separated by commas. Wanted.
  bootstrapServers: ""
  topicPrefix: amends
  deadLetterPrefix: dlq.
  # Never changed in place: keys would move.
  partitions: 8
  replicationFactor: 3
  ledgerRetentionMs: 2592000000
  # Lanes that other releases of this chart, or others, serve. Those of `compensators` are lanes by themselves.
  otherLanes: []
  # While processes of an older release still run: the release whose records are written, such as "0.1.0".
  # See docs/upgrades.md.
  recordsOf: ""
  # Options of the client as librdkafka spells them, none of them secret: security.protocol: SASL_SSL
  options: {}
  # Options whose values are secrets: sasl.password: {name: SECRET, key: KEY}
  secretOptions: {}
  tls:
    # A secret with ca.crt and, for mutual TLS, tls.crt and tls.key (as cert-manager makes them).
    existingSecret: ""
    caKey: ca.crt
    # Both or neither: the certificate with which the parts show who they are.
    certificateKey: ""
    privateKeyKey: ""
    # What the certificate authority's file is for: security.protocol is set to this unless `options` has it.
    protocol: SSL

schemaRegistry:
  # Empty: records name their schemas themselves, and no registry is asked. Several, separated by commas, are one registry.
  url: ""
  # Register at the start what is missing; else `amends schemas register` is run once, by you.
  autoRegister: false
  # A secret with the registry's user and password, where it wants them.
  existingSecret: ""
  userKey: user
  passwordKey: password
  tls:
    # A secret with the certificate authority's file and, where the registry asks who comes, a certificate and its key.
    existingSecret: ""
    # Empty: the authorities that Python trusts.
    caKey: ca.crt
    certificateKey: ""
    privateKeyKey: ""
    # The key of the same secret that holds the private key's password, where it has one.
    keyPasswordKey: ""

redis:
  # redis://HOST:PORT/DB, redis+sentinel://HOST:PORT,HOST:PORT/SERVICE/DB, rediss… for TLS; no password in it.
  url: ""
  user: ""
  passwordSecret: {name: "", key: password}
  # Or a secret that holds the whole URL, password included. Beats url.
  existingSecret: ""
  urlKey: url
  sentinel:
    user: ""
    passwordSecret: {name: "", key: password}
  cluster: false
  # read: the settings of the Redis are read at start; trust: you say that it does not evict.
  check: read
  tls:
    # A secret with the certificate authority's file and, where Redis asks who comes, a certificate and its key.
    existingSecret: ""
    caKey: ca.crt
    certificateKey: ""
    privateKeyKey: ""

topics:
  # hook: a Job before each install and upgrade; job: a plain Job of the release; none: you run `amends topics create`.
  create: hook
  # A principal of its own: options, secretOptions and the secret with the certificates, before those under `kafka`.
  kafka: {options: {}, secretOptions: {}, tlsExistingSecret: ""}
  resources:
    requests: {cpu: 50m, memory: 96Mi}
    limits: {memory: 256Mi}

processors:
  enabled: true
  # Up to one a partition.
  replicas: 2
  engine: transactions
  applicationId: amends-processor
  # How long a processor that is gone keeps its partitions for its return under the same name.
  sessionTimeoutMs: 6000
  # Fold the ledger from its beginning, once: for another engine, or an earlier release that has this chart. docs/upgrades.md
  refold: false
  # A principal of its own: options, secretOptions and the secret with the certificates, before those under `kafka`.
  kafka: {options: {}, secretOptions: {}, tlsExistingSecret: ""}
  # Further settings, by their names: {checkpoint_ms: 100}
  settings: {}
  # Seconds that a restore of the state may take before the pod counts as broken.
  startupSeconds: 600
  terminationGracePeriodSeconds: 45
  maxUnavailable: 1
  resources:
    requests: {cpu: 250m, memory: 512Mi}
    limits: {memory: 2Gi}
  extraEnv: []
  podAnnotations: {}
  podLabels: {}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""
  # Where empty: spread over nodes and zones, as well as can be.
  topologySpreadConstraints: []

# One Deployment for each entry; its name is the lane's. Example:
#   payments:
#     modules: [shop.payments]                                # imported at start: the tools whose undos are run
#     image: {repository: registry.example/shop-undo, tag: "7"}   # derived from amends', with those modules in it
#     env: [{name: STRIPE_KEY, valueFrom: {secretKeyRef: {name: stripe, key: key}}}]
# A `{}` takes compensatorDefaults as they are; what an entry names goes before them.
compensators: {}

compensatorDefaults:
  replicas: 2
  modules: []
  image: {repository: "", tag: "", digest: ""}
  # Processes for handlers that are plain functions; 0 where all are coroutines.
  processes: 2
  # What was begun may end within this after SIGTERM; the pod gets 15 seconds more.
  drainMs: 30000
  # Longer than the longest lease of the lane.
  stallMs: 120000
  # A principal of its own: options, secretOptions and the secret with the certificates, before those under `kafka`.
  kafka: {options: {}, secretOptions: {}, tlsExistingSecret: ""}
  settings: {}
  env: []
  envFrom: []
  maxUnavailable: 1
  resources:
    requests: {cpu: 250m, memory: 256Mi}
    limits: {memory: 1Gi}
  podAnnotations: {}
  podLabels: {}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""
  topologySpreadConstraints: []

# Pages people (docs/paging.md). It runs where a sink is named.
notifier:
  # Of pagerduty_routing_key, slack_url, webhook_url and webhook_secret: slack_url: {name: SECRET, key: KEY}
  secrets: {}
  # Further settings, by their names: {requests_per_minute: 120}
  settings: {}
  # A principal of its own: options, secretOptions and the secret with the certificates, before those under `kafka`.
  kafka: {options: {}, secretOptions: {}, tlsExistingSecret: ""}
  resources:
    requests: {cpu: 50m, memory: 128Mi}
    limits: {memory: 1Gi}
  extraEnv: []
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""

# None of the parts asks the Kubernetes API anything: no rights, and no token in the pods.
serviceAccount:
  create: true
  name: ""
  annotations: {}

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  seccompProfile: {type: RuntimeDefault}

health:
  # /healthz (progress) and /metrics of each pod.
  port: 8080

podMonitor:
  # For the Prometheus operator.
  enabled: false
  interval: 30s
  labels: {}

networkPolicy:
  enabled: false
  # Who may read /metrics; empty: everybody.
  metricsFrom: []
  # Where parts may connect to, besides DNS: a list of `egress` rules. Compensators call your remotes.
  processorsTo: []
  compensatorsTo: []
  # Kafka, and its sinks.
  notifierTo: []
