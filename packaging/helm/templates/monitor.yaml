{{- if (.Values.serviceMonitor).enabled }}
{{- $labels := include "ringfence.labels" (list . "broker") -}}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ .Release.Name }}
  labels: {{ merge (fromJson $labels) (.Values.serviceMonitor.labels | default dict) | toJson }}
spec:
  selector:
    matchLabels: {{ $labels }}
  endpoints:
    - port: admin
      interval: {{ quote .Values.serviceMonitor.interval }}
      # The alerts and the dashboard take each job for one cluster. A pod keeps its name, but not its address.
      relabelings:
        - { targetLabel: job, replacement: "ringfence/{{ .Release.Namespace }}/{{ .Release.Name }}" }
        - { targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name] }
      {{- with .Values.tls.secret }}
      scheme: https
      tlsConfig:
        serverName: {{ include "ringfence.domain" $ }}
        ca:
          secret: { name: {{ quote . }}, key: ca.pem }
      {{- end }}
      {{- with .Values.serviceMonitor.loginSecret }}
      basicAuth:
        username: { name: {{ quote . }}, key: username }
        password: { name: {{ quote . }}, key: password }
      {{- end }}
{{- end }}
