# Values for `.ci/kubernetes`. They include each kind of value that the chart converts to TOML.
config:
  store:
    index_bytes_max: 50000000000
  ha:
    lease_ms: 6000
    replication: external
  tls:
    client_ca_file: ca.crt
  devices: {behind_proxy: true}
  mqtt: {behind_proxy: true}
  http: {behind_proxy: true}
  class:
    - name: pumps
      pattern: PUMP*
      may_put: ["APP.*"]
  exit:
    - kind: destination-rewrite
      options: {}
proxy:
  connectionsMax: 400
  networks: [10.244.1.0/24]
