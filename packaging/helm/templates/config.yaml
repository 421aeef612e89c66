apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}
  labels: {{ include "ringfence.labels" (list . "broker") }}
data:
  ringfence.toml: |
    {{- include "ringfence.settings" . | trim | nindent 4 }}
  # What differs between the pods of one template. A change here restarts none of them.
  start.sh: |
    command=pod
    {{- if (.Values.external).type }}
    if [ -n "$EXTERNAL_HOST" ]; then
      port=${EXTERNAL_PORT:-$((FIRST_NODE_PORT + RINGFENCE_NODE_ID))}
      export RINGFENCE_ADVERTISED_LISTENERS="$RINGFENCE_ADVERTISED_LISTENERS,EXTERNAL://$EXTERNAL_HOST:$port"
    fi
    {{- end }}
    {{- range .Values.replaceClaims }}
    {{- $parts := splitList "-" . }}
    if [ "$RINGFENCE_NODE_ID" = {{ last $parts }} ]; then
      command=serve
      set -- "$@" --replace-dir=/data/{{ rest $parts | first }}
    fi
    {{- end }}
    exec ringfence "$command" "$@"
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
