{{/* The configuration file of all brokers. It does not depend on `replicas`, so scaling restarts no broker. */}}

{{- define "ringfence.settings" -}}
{{- $endpoints := .Values.etcd.endpoints }}
{{- if not $endpoints }}
  {{- range until 3 }}
    {{- $endpoints = append $endpoints (printf "%s-etcd-%d.%s:2379" $.Release.Name . (include "ringfence.etcdDomain" $)) }}
  {{- end }}
{{- end }}
{{- $settings := dict
  "listeners" "KAFKA://0.0.0.0:9092,NATIVE://0.0.0.0:9192,CONTROLLER://0.0.0.0:9193,ADMIN://0.0.0.0:9644"
  "metadata.store" (printf "etcd://%s/%s" (join "," $endpoints) .Values.etcd.prefix)
  "io.driver" (empty .Values.seccompProfile | ternary "portable" "io_uring")
  "admin.allowed.hosts" (include "ringfence.domain" .)
}}
{{- if .Values.tls.secret }}
  {{- $protocol := ternary "SASL_SSL" "SSL" .Values.tls.sasl }}
  {{- $_ := set $settings "listener.security.protocol.map" (printf "KAFKA:%s,NATIVE:%s,CONTROLLER:SSL,ADMIN:%s" $protocol $protocol $protocol) }}
  {{- $_ := set $settings "ssl.truststore.location" "/secrets/tls/ca.pem" }}
  {{- /* The kubelet has no client certificate for its probes. */}}
  {{- if and (not .Values.tls.sasl) (eq (get .Values.config "ssl.client.auth") "required") }}
    {{- $_ := set $settings "listener.name.admin.ssl.client.auth" "requested" }}
  {{- end }}
{{- end }}
{{- if (.Values.external).type }}
  {{- $_ := set $settings "listeners" (print $settings.listeners ",EXTERNAL://0.0.0.0:9094") }}
  {{- $protocol := empty .Values.tls.secret | ternary "PLAINTEXT" (ternary "SASL_SSL" "SSL" .Values.tls.sasl) }}
  {{- $map := list (get $settings "listener.security.protocol.map") (print "EXTERNAL:" $protocol) }}
  {{- $_ := set $settings "listener.security.protocol.map" (compact $map | join ",") }}
{{- end }}
{{- if .Values.etcd.tlsSecret }}
  {{- $_ := set $settings "etcd.ssl.ca" "/secrets/etcd/ca.crt" }}
  {{- $_ := set $settings "etcd.ssl.certificate" "/secrets/etcd/tls.crt" }}
  {{- $_ := set $settings "etcd.ssl.key" "/secrets/etcd/tls.key" }}
{{- end }}
{{- range $key, $value := mergeOverwrite $settings .Values.config }}
{{ quote $key }} = {{ toJson $value }}
{{- end }}
{{- end }}
