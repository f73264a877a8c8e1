{{/* A component's mqe-gateway.toml. Takes (list $ COMPONENT). */}}
{{- define "mqe.config" -}}
{{- $root := first . -}}
{{- $values := $root.Values -}}
{{- $member := ternary "" (upper (last .)) (eq (last .) "gateway") -}}
{{- $config := mergeOverwrite (deepCopy $values.config) (include "mqe.fixedSettings" . | fromYaml) -}}
{{- if $member }}{{ $_ := unset $config "source" }}{{ end -}}
{{- if not $values.postgres -}}
  {{- $_ := unset $config "ha" -}}
{{- else if and $member $config.ha.schema -}}
  {{- $_ := set $config.ha "schema" (printf "%s_%s" $config.ha.schema (lower $member)) -}}
{{- end -}}
{{- include "mqe.toml" $config | trim -}}
{{- end }}

{{/* The settings that the other templates depend on. They take precedence over `config`. */}}
{{- define "mqe.fixedSettings" -}}
{{- $root := first . -}}
{{- $values := $root.Values -}}
store: {directory: /var/lib/mqe-gateway/data}
tls: {cert_file: tls.crt, key_file: tls.key{{ if eq $values.mode "sharded" }}, ca_file: ca.crt{{ end }}}
queue_manager: {listen: "0.0.0.0:1414", tls: true, mqsc: [objects.mqsc]}
devices: {listen: "0.0.0.0:7414", tls: true}
mqtt: {listen: "0.0.0.0:8883", tls: true}
http: {listen: "0.0.0.0:8443", tls: true}
admin: {listen: "0.0.0.0:9414", tls: true, monitoring_listen: "0.0.0.0:9415"}
ha: {postgres: {{ quote $values.postgres }}}
{{- if eq $values.mode "sharded" }}
sharding:
  listen: 0.0.0.0:7415
  tls: true
  secret_file: sharding.secret
  hub: {{ include "mqe.addresses" (list $root "gateway" 7415) | quote }}
  proxies: {{ toJson $values.proxy.networks }}
  {{- if ne (last .) "gateway" }}
  member: {{ upper (last .) }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Helm's toToml writes the integers of a values file as floats, which the gateway refuses. */}}
{{- define "mqe.toml" -}}
{{- range $name, $section := . }}
  {{- if and (kindIs "slice" $section) (not $section) }}{{ printf "%s = []\n" $name }}{{ end }}
{{- end }}
{{- range $name, $section := . }}
  {{- $isList := kindIs "slice" $section }}
  {{- range ternary $section (list $section) $isList }}
    {{- printf (ternary "\n[[%s]]\n" "\n[%s]\n" $isList) $name }}
    {{- range $key, $value := . }}{{ printf "%s = %s\n" $key (include "mqe.tomlValue" $value) }}{{ end }}
  {{- end }}
{{- end }}
{{- end }}

{{- define "mqe.tomlValue" -}}
{{- $items := list -}}
{{- if kindIs "map" . -}}
  {{- range $key, $value := . }}{{ $items = append $items (printf "%s = %s" (toJson $key) (include "mqe.tomlValue" $value)) }}{{ end -}}
  {{- printf "{%s}" (join ", " $items) -}}
{{- else if kindIs "slice" . -}}
  {{- range . }}{{ $items = append $items (include "mqe.tomlValue" .) }}{{ end -}}
  {{- printf "[%s]" (join ", " $items) -}}
{{- else -}}
  {{- toJson . -}}
{{- end -}}
{{- end }}

{{/* HAProxy's listeners that pass connections to the active node of the pair or the hub. */}}
{{- define "mqe.activeNodeProxy" -}}
{{- $ports := include "mqe.clientPorts" . | fromYaml -}}
{{- if eq .Values.mode "sharded" }}{{ $ports = pick $ports "mq" }}{{ end -}}
resolvers cluster
    parse-resolv-conf

frontend health
    mode http
    bind 0.0.0.0:8404
    timeout client 5s
    monitor-uri /healthz

defaults
    mode tcp
    timeout connect 2s
    timeout check 2s
    timeout client 1h
    timeout server 1h
    option httpchk GET /readyz
    default-server check port 9415 inter 1s fall 2 rise 1 on-marked-down shutdown-sessions resolvers cluster init-addr libc,none
{{- range $name, $port := $ports }}

listen {{ $name }}
    bind 0.0.0.0:{{ $port }}
    {{- range $index, $address := include "mqe.addresses" (list $ "gateway" $port) | splitList "," }}
    server node{{ $index }} {{ $address }}
    {{- end }}
{{- end }}
{{- end }}
