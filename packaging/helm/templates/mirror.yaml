{{- if (.Values.mirror).enabled }}
{{- $mirror := .Values.mirror }}
{{- $name := printf "%s-mirror" .Release.Name }}
{{- $labels := include "ringfence.labels" (list . "mirror") }}
{{- $onlyTrusts := and .Values.tls.secret (not $mirror.targetSecret) }}
{{- if $onlyTrusts }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
data:
  client.properties: |
    security.protocol=SSL
    ssl.ca.location=/secrets/tls/ca.pem
---
{{- end }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  clusterIP: None
  # A mirror that cannot start must be scraped, to count as down.
  publishNotReadyAddresses: true
  selector: {{ $labels }}
  ports:
    - { name: metrics, port: 9645 }
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  replicas: 1
  # A second process would fetch the same records again.
  strategy: { type: Recreate }
  selector:
    matchLabels: {{ $labels }}
  template:
    metadata:
      labels: {{ include "ringfence.podLabels" (list . "mirror") }}
      annotations: {{ toJson ($mirror.podAnnotations | default dict) }}
    spec:
      {{- include "ringfence.pod" (list . "mirror") | nindent 6 }}
      nodeSelector: {{ toJson ($mirror.nodeSelector | default dict) }}
      tolerations: {{ toJson ($mirror.tolerations | default list) }}
      containers:
        - name: mirror
          image: {{ quote .Values.image }}
          command:
            - ringfence
            - mirror
            - run
            - --metrics-listen=0.0.0.0:9645
            {{- range $mirror.topics }}
            - {{ print "--topics=" . | quote }}
            {{- end }}
            {{- range $mirror.extraArgs }}
            - {{ quote . }}
            {{- end }}
          # As variables, they also serve `ringfence mirror status` and `promote` under `kubectl exec`.
          env:
            - { name: RINGFENCE_MIRROR_SOURCE, value: {{ quote $mirror.source }} }
            {{- if $mirror.sourceSecret }}
            - { name: RINGFENCE_MIRROR_SOURCE_CONFIG, value: /secrets/source/client.properties }
            {{- end }}
            - { name: RINGFENCE_BOOTSTRAP, value: "{{ include "ringfence.domain" . }}:9192" }
            {{- if $mirror.targetSecret }}
            - { name: RINGFENCE_COMMAND_CONFIG, value: /secrets/target/client.properties }
            {{- else if $onlyTrusts }}
            - { name: RINGFENCE_COMMAND_CONFIG, value: /config/client.properties }
            {{- end }}
          ports:
            - { name: metrics, containerPort: 9645 }
          # The port opens once both clusters have responded.
          startupProbe:
            tcpSocket: { port: metrics }
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet: { path: /metrics, port: metrics }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          resources: {{ toJson ($mirror.resources | default dict) }}
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            {{- include "ringfence.unprivileged" . | nindent 12 }}
          {{- if or .Values.tls.secret $mirror.sourceSecret $mirror.targetSecret }}
          volumeMounts:
            {{- if $onlyTrusts }}
            - { name: config, mountPath: /config }
            {{- end }}
            {{- if .Values.tls.secret }}
            - { name: tls, mountPath: /secrets/tls }
            {{- end }}
            {{- if $mirror.sourceSecret }}
            - { name: source, mountPath: /secrets/source }
            {{- end }}
            {{- if $mirror.targetSecret }}
            - { name: target, mountPath: /secrets/target }
            {{- end }}
      volumes:
        {{- if $onlyTrusts }}
        - name: config
          configMap: { name: {{ $name }} }
        {{- end }}
        {{- with .Values.tls.secret }}
        # Without the brokers' keys, which have every right.
        - name: tls
          secret: { secretName: {{ quote . }}, defaultMode: 0440, items: [{ key: ca.pem, path: ca.pem }] }
        {{- end }}
        {{- with $mirror.sourceSecret }}
        - name: source
          secret: { secretName: {{ quote . }}, defaultMode: 0440 }
        {{- end }}
        {{- with $mirror.targetSecret }}
        - name: target
          secret: { secretName: {{ quote . }}, defaultMode: 0440 }
        {{- end }}
          {{- end }}
{{- if (.Values.serviceMonitor).enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}
  labels: {{ merge (fromJson $labels) (.Values.serviceMonitor.labels | default dict) | toJson }}
spec:
  selector:
    matchLabels: {{ $labels }}
  endpoints:
    - port: metrics
      interval: {{ quote .Values.serviceMonitor.interval }}
      # The alerts tell a mirror from a broker by its job. Each new pod has another name, which would restart them.
      relabelings:
        - { targetLabel: job, replacement: "ringfence-mirror/{{ .Release.Namespace }}/{{ .Release.Name }}" }
        - { targetLabel: instance, replacement: {{ $name }} }
{{- end }}
{{- end }}
