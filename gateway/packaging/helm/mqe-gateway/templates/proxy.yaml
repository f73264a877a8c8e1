{{- if ne .Values.mode "single" }}
{{- $component := list . "proxy" }}
{{- $isSharded := eq .Values.mode "sharded" }}
{{- $files := dict "active.cfg" (printf "%s\n" (include "mqe.activeNodeProxy" .)) }}
{{- if $isSharded }}{{ $_ := set $files "mqe-gateway.toml" (include "mqe.config" (list . "gateway")) }}{{ end }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "mqe.metadata" $component | nindent 2 }}
data:
  {{- toYaml $files | nindent 2 }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "mqe.metadata" $component | nindent 2 }}
spec:
  replicas: {{ .Values.proxy.replicas }}
  selector:
    matchLabels:
      {{- include "mqe.labels" $component | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "mqe.labels" $component | nindent 8 }}
      annotations:
        checksum/config: {{ toJson $files | sha256sum | quote }}
    spec:
      {{- include "mqe.podDefaults" . | nindent 6 }}
      {{- include "mqe.spread" $component | nindent 6 }}
      {{- if $isSharded }}
      initContainers:
        - name: configure
          {{- include "mqe.containerDefaults" . | nindent 10 }}
          command:
            - sh
            - -ec
            - |
              umask 077
              mqe-gateway members haproxy --script > /etc/haproxy/mqe-gateway.lua
              mqe-gateway members haproxy --config /etc/mqe-gateway/mqe-gateway.toml --folder /etc/haproxy \
                --hub {{ include "mqe.addresses" (list . "gateway" 9415) }} > /etc/haproxy/members.cfg
              cd /etc/mqe-gateway
              { cat tls.crt; echo; cat tls.key; } > /etc/haproxy/server.pem
              {{- with dig "tls" "client_ca_file" "" .Values.config }}
              cat {{ squote . }} > /etc/haproxy/client-ca.pem
              {{- end }}
          resources: {{ toJson .Values.proxy.resources }}
          volumeMounts:
            - {name: config, mountPath: /etc/mqe-gateway, readOnly: true}
            - {name: generated, mountPath: /etc/haproxy}
      {{- end }}
      containers:
        - name: haproxy
          image: {{ quote .Values.proxy.image }}
          {{- include "mqe.restricted" . | nindent 10 }}
          command: [haproxy, -W, -db, -n, "{{ int .Values.proxy.connectionsMax }}"]
          args: [{{ if $isSharded }}-f, /etc/haproxy/members.cfg, {{ end }}-f, /etc/mqe-gateway/active.cfg]
          ports:
            {{- range $name, $port := include "mqe.clientPorts" . | fromYaml }}
            - {name: {{ $name }}, containerPort: {{ $port }}}
            {{- end }}
            - {name: health, containerPort: 8404}
          readinessProbe:
            httpGet: {path: /healthz, port: health}
            periodSeconds: 2
          resources: {{ toJson .Values.proxy.resources }}
          volumeMounts:
            - {name: config, mountPath: /etc/mqe-gateway, readOnly: true}
            {{- if $isSharded }}
            - {name: generated, mountPath: /etc/haproxy, readOnly: true}
            {{- end }}
      volumes:
        - name: config
          projected:
            defaultMode: 0440
            sources:
              - configMap: {name: {{ include "mqe.name" $component }}}
              {{- if $isSharded }}
              - secret: {name: {{ include "mqe.tlsSecret" . }}}
              {{- $clientCa := dig "tls" "client_ca_file" "ca.crt" .Values.config }}
              {{- if and $clientCa (ne $clientCa "ca.crt") }}
              - secret:
                  name: {{ include "mqe.secret" . }}
                  items: [{key: {{ $clientCa }}, path: {{ $clientCa }}}]
              {{- end }}
        - name: generated
          emptyDir: {medium: Memory}
              {{- end }}
---
{{ include "mqe.disruptionBudget" $component }}
{{- end }}
