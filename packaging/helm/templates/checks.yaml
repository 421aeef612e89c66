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

{{- range $key, $_ := .Values.podLabels }}
  {{- if hasKey (include "ringfence.labels" (list $ "broker") | fromJson) $key }}
    {{- fail (printf "podLabels: the chart selects its pods by %s; use another label" $key) }}
  {{- end }}
{{- end }}
{{- range .Values.replaceClaims }}
  {{- $volume := splitList "-" . | rest | first | int }}
  {{- if or (not (regexMatch (printf "^data-%d-%s-(0|[1-9][0-9]*)$" $volume $.Release.Name) .)) (ge $volume (int $.Values.volumes.count)) }}
    {{- fail (printf "replaceClaims: %q is not a broker's claim; `kubectl get pvc` lists them, as data-VOLUME-%s-BROKER" . $.Release.Name) }}
  {{- else if eq $volume 0 }}
    {{- fail (printf "replaceClaims: %s holds its broker's metadata; delete all claims of that broker instead, which needs no value" .) }}
  {{- end }}
{{- end }}

{{- /* After `helm upgrade --reuse-values` from chart 0.1, these two values lack their defaults. */}}
{{- $external := .Values.external | default dict }}
{{- $monitor := .Values.serviceMonitor | default dict }}
{{- if or (and $external.type (not (and $external.port $external.firstNodePort))) (and $monitor.enabled (not $monitor.interval)) }}
  {{- fail "the defaults of external or serviceMonitor are missing; use --reset-then-reuse-values instead of --reuse-values" }}
{{- end }}
{{- if and $monitor.enabled .Values.tls.sasl (not $monitor.loginSecret) }}
  {{- fail "with tls.sasl, Prometheus must log in; set serviceMonitor.loginSecret" }}
{{- end }}
{{- $needsCertificate := and .Values.tls.secret (eq (get .Values.config "ssl.client.auth") "required") }}
{{- if $external.type }}
  {{- $host := $external.host | default "" }}
  {{- $map := get .Values.config "listener.security.protocol.map" }}
  {{- if not (regexMatch "^[-A-Za-z0-9.]*$" (replace "$(RINGFENCE_NODE_ID)" "0" $host)) }}
    {{- fail (printf "external.host: %q is not a host name; leave out the scheme and the port" $host) }}
  {{- else if and (ne $external.type "NodePort") (not (contains "$(RINGFENCE_NODE_ID)" $host)) }}
    {{- fail "each broker needs a name of its own; set external.host to one like broker-$(RINGFENCE_NODE_ID).example.com" }}
  {{- else if and $external.sourceRanges (ne $external.type "LoadBalancer") }}
    {{- fail "only a LoadBalancer enforces external.sourceRanges; remove them, or change external.type" }}
  {{- else if and $map (not (contains "EXTERNAL:" $map)) }}
    {{- fail "config: your listener.security.protocol.map replaces the chart's; add the listener EXTERNAL to it" }}
  {{- else if not (or .Values.tls.sasl $needsCertificate $external.allowAnonymous) }}
    {{- fail "anyone who reaches the external listener could use it; set tls.secret and tls.sasl, or external.allowAnonymous" }}
  {{- end }}
{{- end }}

{{- if (.Values.mirror).enabled }}
  {{- if not (regexMatch "^[^/,]+:[0-9]+(,[^/,]+:[0-9]+)*$" (.Values.mirror.source | default "")) }}
    {{- fail "set mirror.source to HOST:PORT of the source's Kafka listeners, without a scheme and separated by commas" }}
  {{- else if and (or .Values.tls.sasl $needsCertificate) (not .Values.mirror.targetSecret) }}
    {{- fail "the mirror needs a login or a certificate for this cluster; set mirror.targetSecret to a Secret with its client.properties" }}
  {{- end }}
{{- end }}

{{- if and .Values.tls.secret (not .Values.tls.clusterName) (not (get .Values.config "security.cluster.name")) }}
  {{- fail "a broker of any cluster with the same CA would have every right; set tls.clusterName to the NAME in the certificates' URI:urn:ringfence:broker:NAME:ID, or to none if the CA serves this cluster alone" }}
{{- end }}
{{- $hasAuthorizer := not (has (get .Values.config "authorizer.class.name") (list "" "none")) }}
{{- $hasSecrets := or .Values.tls.sasl $hasAuthorizer (eq (get .Values.config "ssl.client.auth") "required") (get .Values.config "etcd.username") }}
{{- if and $hasSecrets (not (or .Values.etcd.tlsSecret .Values.etcd.allowPlaintext)) }}
  {{- fail "credentials and ACLs would travel to etcd in plaintext; set etcd.tlsSecret, or on a trusted network etcd.allowPlaintext=true" }}
{{- end }}

{{- $managed := dict "node.id" "replicas" "broker.id" "replicas" "log.dirs" "volumes" "log.dir" "volumes" "broker.rack" "rack"
  "listeners" "external" "advertised.listeners" "advertisedKafka" "metadata.store" "etcd" "io.driver" "seccompProfile" }}
{{- range $key, $value := .Values.config }}
  {{- if hasKey $managed $key }}
    {{- fail (printf "config: the chart sets %s itself; see the value `%s`" $key (get $managed $key)) }}
  {{- else if hasSuffix ".password" $key }}
    {{- fail (printf "config: %s would be readable in a ConfigMap; put it into the Secret that envSecret names" $key) }}
  {{- else if and (eq $key "remote.storage.options") (regexMatch "(?i)(^|,)\\s*([a-z_]*(secret|_key|_key_base64|token)\\s*=|[a-z_]*proxy_url\\s*=[^,]*@)" (toString $value)) }}
    {{- fail "config: a credential in remote.storage.options would be readable in a ConfigMap; put the setting as RINGFENCE_REMOTE_STORAGE_OPTIONS into the Secret that envSecret names" }}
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
