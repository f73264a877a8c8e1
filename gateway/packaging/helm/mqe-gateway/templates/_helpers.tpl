{{/* A component is "gateway" (the single gateway, the pair or the hub), a member such as "m1", "proxy" or a hook. */}}

{{/* Takes (list $ COMPONENT). */}}
{{- define "mqe.name" -}}
{{- $component := last . -}}
{{ (first .).Release.Name }}{{ if ne $component "gateway" }}-{{ $component }}{{ end }}
{{- end }}

{{/* Takes (list $ COMPONENT). */}}
{{- define "mqe.labels" -}}
app.kubernetes.io/name: mqe-gateway
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{/* Takes (list $ COMPONENT). */}}
{{- define "mqe.metadata" -}}
name: {{ include "mqe.name" . }}
namespace: {{ (first .).Release.Namespace | quote }}
labels:
  {{- include "mqe.labels" . | nindent 2 }}
{{- end }}

{{/* Selects the pods of the hub and of all members. */}}
{{- define "mqe.nodeLabels" -}}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
mqe-gateway/node: "true"
{{- end }}

{{/* The members' components, as a JSON list. */}}
{{- define "mqe.members" -}}
{{- $members := list -}}
{{- if eq .Values.mode "sharded" -}}
{{- range until (int .Values.members) }}{{ $members = append $members (printf "m%d" (add1 .)) }}{{ end -}}
{{- end -}}
{{ toJson $members }}
{{- end }}

{{- define "mqe.replicas" }}{{ if .Values.postgres }}2{{ else }}1{{ end }}{{ end }}

{{/* The host:port of each pod of a component, separated by commas. Takes (list $ COMPONENT PORT). */}}
{{- define "mqe.addresses" -}}
{{- $root := first . -}}
{{- $name := include "mqe.name" (initial .) -}}
{{- $domain := printf "%s-nodes.%s.svc.%s" $root.Release.Name $root.Release.Namespace $root.Values.clusterDomain -}}
{{- range until (int (include "mqe.replicas" $root)) }}{{ if . }},{{ end }}{{ $name }}-{{ . }}.{{ $domain }}:{{ last $ }}{{ end -}}
{{- end }}

{{- define "mqe.clientPorts" }}{mq: 1414, devices: 7414, mqtt: 8883, http: 8443}{{ end }}

{{- define "mqe.tlsSecret" }}{{ .Values.tlsSecret | default (printf "%s-tls" .Release.Name) }}{{ end }}

{{- define "mqe.secret" }}{{ .Values.secret | default .Release.Name }}{{ end }}

{{- define "mqe.podDefaults" -}}
automountServiceAccountToken: false
enableServiceLinks: false
imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  # Otherwise every mount makes the private files in the data directory readable by the group.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- end }}

{{/* Takes (list $ COMPONENT). */}}
{{- define "mqe.spread" -}}
topologySpreadConstraints:
  - maxSkew: 1
    topologyKey: kubernetes.io/hostname
    whenUnsatisfiable: ScheduleAnyway
    labelSelector:
      matchLabels:
        {{- include "mqe.labels" . | nindent 8 }}
{{- end }}

{{/* Takes (list $ COMPONENT). */}}
{{- define "mqe.disruptionBudget" -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "mqe.metadata" . | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "mqe.labels" . | nindent 6 }}
{{- end }}

{{- define "mqe.restricted" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{- define "mqe.containerDefaults" -}}
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion | toString) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{ include "mqe.restricted" . }}
{{- end }}
