apiVersion: v1
kind: Service
metadata:
  {{- include "mqe.metadata" (list . "gateway") | nindent 2 }}
  annotations: {{ toJson .Values.service.annotations }}
spec:
  type: {{ .Values.service.type }}
  selector:
    {{- include "mqe.labels" (list . (ternary "gateway" "proxy" (eq .Values.mode "single"))) | nindent 4 }}
  ports:
    {{- range $name, $port := include "mqe.clientPorts" . | fromYaml }}
    - {name: {{ $name }}, port: {{ $port }}}
    {{- end }}
---
# Gives each gateway pod a DNS name, whether or not it is ready.
apiVersion: v1
kind: Service
metadata:
  {{- include "mqe.metadata" (list . "nodes") | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "mqe.nodeLabels" . | nindent 4 }}
  ports:
    - {name: admin, port: 9414}
    - {name: monitoring, port: 9415}
{{- if eq .Values.mode "sharded" }}
---
# Members trust any address in proxy.networks to name a device's certificate, so only the proxy may reach the device ports.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "mqe.metadata" (list . "nodes") | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "mqe.nodeLabels" . | nindent 6 }}
  ingress:
    - ports: [{port: 1414}, {port: 9414}, {port: 9415}]
    - ports: [{port: 7415}]
      from:
        - podSelector:
            matchLabels:
              {{- include "mqe.nodeLabels" . | nindent 14 }}
    - from:
        - podSelector:
            matchLabels:
              {{- include "mqe.labels" (list . "proxy") | nindent 14 }}
{{- end }}
