{{/* What the chart's pods share. A list argument is the root context and the component. */}}

{{- define "ringfence.domain" -}}
{{ .Release.Name }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "ringfence.etcdDomain" -}}
{{ .Release.Name }}-etcd.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "ringfence.labels" -}}
{{ dict "app.kubernetes.io/name" "ringfence" "app.kubernetes.io/instance" (first .).Release.Name "app.kubernetes.io/component" (last .) | toJson }}
{{- end }}

{{- define "ringfence.podLabels" -}}
{{ merge (include "ringfence.labels" . | fromJson) ((first .).Values.podLabels | default dict) | toJson }}
{{- end }}

{{- define "ringfence.pod" -}}
{{- $values := (first .).Values -}}
automountServiceAccountToken: false
enableServiceLinks: false
imagePullSecrets: {{ toJson $values.imagePullSecrets }}
{{- with $values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
# Process 1 would ignore SIGTERM until it has installed its handler.
shareProcessNamespace: true
terminationGracePeriodSeconds: 60
securityContext:
  runAsNonRoot: true
  runAsUser: 999
  runAsGroup: 999
  fsGroup: 999
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
topologySpreadConstraints:
  - topologyKey: topology.kubernetes.io/zone
    maxSkew: 1
    whenUnsatisfiable: {{ eq $values.rack "zone" | ternary "DoNotSchedule" "ScheduleAnyway" }}
    labelSelector:
      matchLabels: {{ include "ringfence.labels" . }}
{{- if $values.onePerNode }}
affinity:
  podAntiAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      - topologyKey: kubernetes.io/hostname
        labelSelector:
          matchLabels: {{ include "ringfence.labels" . }}
{{- end }}
{{- end }}

{{- define "ringfence.unprivileged" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities: { drop: [ALL] }
{{- end }}

{{- define "ringfence.claim" -}}
accessModes: [ReadWriteOnce]
resources:
  requests: { storage: {{ quote .size }} }
{{- with .storageClass }}
storageClassName: {{ quote . }}
{{- end }}
{{- end }}
