{{- if and (eq .Values.mode "pair") (not .Values.postgres) }}
  {{- fail "a pair needs a database; set postgres to its connection string" }}
{{- else if and (eq .Values.mode "single") .Values.postgres }}
  {{- fail "a single gateway uses no database; set mode to pair, or remove postgres" }}
{{- else if and (eq .Values.mode "sharded") (not .Values.proxy.networks) }}
  {{- fail "a sharded gateway must know its proxies; set proxy.networks to the cluster's pod CIDR" }}
{{- end }}
{{- /* A new pod would otherwise serve an empty gateway in place of the existing one. */}}
{{- $installed := lookup "v1" "ConfigMap" .Release.Namespace .Release.Name | dig "data" "mqe-gateway.toml" "" }}
{{- if and $installed (eq (contains "\n[ha]\n" $installed) (empty .Values.postgres)) }}
  {{- fail "an upgrade cannot add or remove postgres; uninstall, run `mqe-gateway ha import` or `ha export` on the volumes, and install again" }}
{{- end }}
{{- range prepend (include "mqe.members" . | fromJsonArray) "gateway" }}
{{- $component := list $ . }}
{{- $config := include "mqe.config" $component }}
{{- $mqsc := tpl $.Values.mqsc $ }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "mqe.metadata" $component | nindent 2 }}
data:
  mqe-gateway.toml: |
    {{- $config | nindent 4 }}
  objects.mqsc: |
    {{- trim $mqsc | nindent 4 }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "mqe.metadata" $component | nindent 2 }}
spec:
  serviceName: {{ $.Release.Name }}-nodes
  replicas: {{ include "mqe.replicas" $ }}
  # Either pod of a pair must be able to start while the other is down.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "mqe.labels" $component | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "mqe.labels" $component | nindent 8 }}
        mqe-gateway/node: "true"
      annotations:
        {{- merge (dict "checksum/config" (print $config $mqsc | sha256sum)) $.Values.podAnnotations | toYaml | nindent 8 }}
    spec:
      {{- include "mqe.podDefaults" $ | nindent 6 }}
      {{- include "mqe.spread" $component | nindent 6 }}
      nodeSelector: {{ toJson $.Values.nodeSelector }}
      tolerations: {{ toJson $.Values.tolerations }}
      affinity: {{ toJson $.Values.affinity }}
      terminationGracePeriodSeconds: 60
      initContainers:
        # The same token is then valid at whichever node is active.
        - name: admin-token
          {{- include "mqe.containerDefaults" $ | nindent 10 }}
          command:
            - sh
            - -ec
            - |
              mkdir -p -m 700 /var/lib/mqe-gateway/data
              cd /var/lib/mqe-gateway/data
              rm -f admin.token
              umask 077
              cat /etc/mqe-gateway/admin.token > admin.token
          resources: {{ toJson $.Values.resources }}
          volumeMounts:
            - {name: config, mountPath: /etc/mqe-gateway, readOnly: true}
            - {name: data, mountPath: /var/lib/mqe-gateway}
      containers:
        - name: gateway
          {{- include "mqe.containerDefaults" $ | nindent 10 }}
          ports:
            {{- range $name, $port := include "mqe.clientPorts" $ | fromYaml }}
            - {name: {{ $name }}, containerPort: {{ $port }}}
            {{- end }}
            - {name: admin, containerPort: 9414}
            - {name: monitoring, containerPort: 9415}
          # Recovering or fetching a large store takes time.
          startupProbe:
            httpGet: {path: /healthz, port: monitoring}
            periodSeconds: 2
            failureThreshold: 900
          livenessProbe:
            httpGet: {path: /healthz, port: monitoring}
            timeoutSeconds: 5
            failureThreshold: 12
          # /readyz never passes on a standby, so it would block updates and evictions.
          readinessProbe:
            httpGet: {path: /readyz/node, port: monitoring}
            periodSeconds: 2
            timeoutSeconds: 2
          resources: {{ toJson $.Values.resources }}
          volumeMounts:
            - {name: config, mountPath: /etc/mqe-gateway, readOnly: true}
            - {name: data, mountPath: /var/lib/mqe-gateway}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: config
          projected:
            defaultMode: 0440
            sources:
              - configMap: {name: {{ include "mqe.name" $component }}}
              - secret: {name: {{ include "mqe.tlsSecret" $ }}}
              - secret: {name: {{ include "mqe.secret" $ }}}
        - name: tmp
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $.Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ $.Values.storage.size }}
{{- if $.Values.postgres }}
---
{{ include "mqe.disruptionBudget" $component }}
{{- end }}
{{- end }}
