apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}
  labels: {{ include "ringfence.labels" (list . "broker") }}
data:
  ringfence.toml: |
    {{- include "ringfence.settings" . | trim | nindent 4 }}
  {{- if .Values.tls.secret }}
  # Commands in a pod authenticate as its broker.
  {{- range until (int .Values.replicas) }}
  client-{{ . }}.properties: |
    security.protocol=SSL
    ssl.ca.location=/secrets/tls/ca.pem
    ssl.certificate.location=/secrets/tls/broker-{{ . }}.pem
    ssl.key.location=/secrets/tls/broker-{{ . }}.key
  {{- end }}
  {{- end }}
