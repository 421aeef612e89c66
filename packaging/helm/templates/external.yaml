{{- /* A Kafka client must reach each broker by itself, so each has a Service. */}}
{{- with $external := .Values.external }}
{{- range $id := until (ternary 0 (int $.Values.replicas) (empty .type)) }}
{{- $selector := include "ringfence.labels" (list $ "broker") | fromJson }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $.Release.Name }}-{{ $id }}-external
  labels: {{ include "ringfence.labels" (list $ "external") }}
  annotations: {{ toJson $external.annotations | replace "$(RINGFENCE_NODE_ID)" (toString $id) }}
spec:
  type: {{ $external.type }}
  publishNotReadyAddresses: true
  selector: {{ set $selector "apps.kubernetes.io/pod-index" (toString $id) | toJson }}
  {{- with $external.sourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  ports:
    - name: external
      port: {{ $external.port }}
      targetPort: external
      {{- if eq $external.type "NodePort" }}
      nodePort: {{ add $external.firstNodePort $id }}
      {{- end }}
{{- end }}
{{- end }}
