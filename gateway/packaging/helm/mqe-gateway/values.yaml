# "single" is one pod, "pair" an active pod and a standby, and "sharded" a hub with members that share the devices.
mode: single

# The number of members of a sharded gateway, named M1, M2 and so on. Drain a member before you lower this.
members: 2

# The connection string for [ha], without the password. A pair needs it. With it, the hub and each member are pairs too.
postgres: ""

# Push the release's image to your registry. The default tag is the chart's appVersion.
image:
  repository: mqe-gateway
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# An existing Secret with tls.crt, tls.key and ca.crt. The default name is RELEASE-tls.
# In a sharded gateway, the certificate must name *.RELEASE-nodes.NAMESPACE.svc.cluster.local, and ca.crt becomes [tls] ca_file.
tlsSecret: ""

# An existing Secret with admin.token and, where they apply, database.password and sharding.secret. The default name is RELEASE.
# The keys of both Secrets appear as files next to the configuration, so `config` can refer to further ones by name.
# A new admin.token takes effect when the pods restart.
secret: ""

# mqe-gateway.toml as YAML; a [[section]] is a list. The chart sets the listeners, certificates and data directory.
# The hub and all members get the same settings, except that only the hub gets `source`.
# This becomes a ConfigMap, so keep passwords in `secret`.
config:
  gateway:
    name: GATE1
    keep_operator_changes: true
  queue_manager:
    name: QM1
    require_tls: true
    dev_objects: false
  devices:
    require_token: true
    onboarding: listed
    may_put: ["APP.*"]
    may_reply_to: []
    wave_minimum: "50%"
  admin:
    require_confirmation: true
  # Used only with `postgres`.
  ha:
    password_file: database.password

# The startup script, as a template. This one defines the objects of `mqe-gateway init --production`.
mqsc: |
  DEFINE QLOCAL('DEAD.LETTERS') MAXDEPTH(1000000) MAXMSGL(104857600) REPLACE
  ALTER QMGR DEADQ('DEAD.LETTERS')
  DEFINE QLOCAL('APP.FROM.DEVICES') DEFPSIST(YES) MAXDEPTH(1000000) REPLACE
  DEFINE CHANNEL('APPS') CHLTYPE(SVRCONN) SSLCIPH(ANY_TLS12_OR_HIGHER) SSLCAUTH(OPTIONAL) REPLACE
  SET CHLAUTH('APPS') TYPE(ADDRESSMAP) ADDRESS('*') USERSRC(CHANNEL) CHCKCLNT(REQUIRED) ACTION(REPLACE)
  SET AUTHREC OBJTYPE(QMGR) GROUP('apps') AUTHADD(CONNECT, INQ)
  SET AUTHREC PROFILE('APP.**') OBJTYPE(QUEUE) GROUP('apps') AUTHADD(PUT, GET, BROWSE, INQ)
  SET AUTHREC PROFILE('{{ .Values.config.gateway.name }}') OBJTYPE(QUEUE) GROUP('apps') AUTHADD(PUT)

# The address for applications and devices. The admin and monitoring ports are only on the pods.
service:
  type: ClusterIP
  annotations: {}

# The volume of each gateway pod. It is kept when the pod, its member or the release is removed.
storage:
  size: 10Gi
  className: ""

# These apply to the gateway pods.
resources:
  requests: {cpu: 250m, memory: 512Mi}
podAnnotations: {}
nodeSelector: {}
tolerations: []
affinity: {}

# HAProxy, which is in front of a pair or a sharded gateway. With it, set `behind_proxy: true` in `config` for devices, mqtt and http.
proxy:
  # Version 2.6 or later, with Lua.
  image: haproxy:2.6
  replicas: 2
  # The maximum number of connections to each proxy pod.
  connectionsMax: 20000
  # The networks that the proxy pods' addresses come from, usually the cluster's pod CIDR. A sharded gateway needs them.
  networks: []
  resources:
    requests: {cpu: 100m, memory: 128Mi}

clusterDomain: cluster.local
