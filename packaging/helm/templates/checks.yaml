{{- /* Refuses what the schema cannot explain. Renders nothing. */}}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,46}$" .Release.Name) }}
  {{- fail "the release name becomes part of host names; use up to 47 letters, digits and hyphens, beginning with a letter" }}
{{- end }}
{{- if and .Values.tls.sasl (not .Values.tls.secret) }}
  {{- fail "tls.sasl would send passwords in plaintext; set tls.secret too" }}
{{- end }}
{{- range .Values.etcd.endpoints }}
  {{- if not (regexMatch "^[^/,]+:[0-9]+$" .) }}
    {{- fail (printf "etcd.endpoints: %q is not HOST:PORT; leave out the scheme, and set etcd.tlsSecret for TLS" .) }}
  {{- end }}
{{- end }}

{{- $managed := dict "node.id" "replicas" "broker.id" "replicas" "log.dirs" "volumes" "log.dir" "volumes" "broker.rack" "rack"
  "listeners" "advertisedKafka" "advertised.listeners" "advertisedKafka" "metadata.store" "etcd" "io.driver" "seccompProfile" }}
{{- range $key, $value := .Values.config }}
  {{- if hasKey $managed $key }}
    {{- fail (printf "config: the chart sets %s itself; see the value `%s`" $key (get $managed $key)) }}
  {{- else if hasSuffix ".password" $key }}
    {{- fail (printf "config: %s would be readable in a ConfigMap; put it into the Secret that envSecret names" $key) }}
  {{- else if or (kindIs "map" $value) (kindIs "slice" $value) }}
    {{- fail (printf "config: %s is not a single value; write a setting's whole name as one key, with \\. for each dot after --set" $key) }}
  {{- end }}
{{- end }}

{{- /* A decommissioned pod is not ready. Stopping all brokers loses nothing. */}}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}
{{- if and $running .Values.replicas }}
  {{- range $id := untilStep (int .Values.replicas) (int $running.spec.replicas) 1 }}
    {{- range lookup "v1" "Pod" $.Release.Namespace (printf "%s-%d" $.Release.Name $id) | dig "status" "conditions" list }}
      {{- if and (eq .type "Ready") (eq .status "True") }}
        {{- fail (printf "broker %d is still in the cluster; run `ringfence cluster decommission %d --wait`, and retry once its pod is not ready" $id $id) }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
