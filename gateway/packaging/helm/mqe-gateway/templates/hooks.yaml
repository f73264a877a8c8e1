{{- /* A Job that runs a script, in which `members` calls the hub. Takes (list $ COMPONENT EVENTS SCRIPT). */}}
{{- define "mqe.hook" }}
{{- $root := first . }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "mqe.metadata" (slice . 0 2) | nindent 2 }}
  annotations:
    helm.sh/hook: {{ index . 2 }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 1800
  template:
    metadata:
      labels:
        {{- include "mqe.labels" (slice . 0 2) | nindent 8 }}
    spec:
      {{- include "mqe.podDefaults" $root | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: members
          {{- include "mqe.containerDefaults" $root | nindent 10 }}
          command:
            - sh
            - -ec
            - |
              # A token that was read from a file ends with a line break.
              MQE_ADMIN_TOKEN=$(echo "$MQE_ADMIN_TOKEN")
              members() {
                mqe-gateway members "$@" --ca /tls/ca.crt --admin {{ include "mqe.addresses" (list $root "gateway" 9414) }}
              }
              {{- last . | trim | nindent 14 }}
          env:
            - name: MQE_ADMIN_TOKEN
              valueFrom:
                secretKeyRef: {name: {{ include "mqe.secret" $root }}, key: admin.token}
          resources:
            requests: {cpu: 50m, memory: 64Mi}
          volumeMounts:
            - {name: tls, mountPath: /tls, readOnly: true}
      volumes:
        - name: tls
          projected:
            sources:
              - secret:
                  name: {{ include "mqe.tlsSecret" $root }}
                  items: [{key: ca.crt, path: ca.crt}]
{{- end }}

{{- define "mqe.addMembers" }}
{{- range include "mqe.members" . | fromJsonArray }}
until members add {{ upper . }} --no-wait --address {{ include "mqe.addresses" (list $ . 7415) }}; do sleep 2; done
{{- end }}
{{- end }}

{{- /* Takes the components that the upgrade would remove. */}}
{{- define "mqe.checkDrained" }}
list=$(members list)
for member in {{ join " " . | upper }}; do
  if echo "$list" | grep "^$member "; then
    echo "$member is still a member; run 'mqe-gateway members drain $member' at the hub, and upgrade again" >&2
    exit 1
  fi
done
{{- end }}

{{- $members := include "mqe.members" . | fromJsonArray }}
{{- if $members }}
  {{- include "mqe.hook" (list . "add-members" "post-install,post-upgrade" (include "mqe.addMembers" .)) }}
{{- end }}

{{- /* Only an upgrade that removes members needs the hub to respond first. Any other may be meant to repair it. */}}
{{- $removed := list }}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
  {{- $component := dig "metadata" "labels" "app.kubernetes.io/component" "" . }}
  {{- $isMember := and (regexMatch "^m[0-9]+$" $component) (eq .metadata.name (include "mqe.name" (list $ $component))) }}
  {{- if and $isMember (not (has $component $members)) }}{{ $removed = append $removed $component }}{{ end }}
{{- end }}
{{- if $removed }}
  {{- include "mqe.hook" (list . "check-drained" "pre-upgrade" (include "mqe.checkDrained" $removed)) }}
{{- end }}
