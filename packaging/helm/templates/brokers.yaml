{{- $labels := include "ringfence.labels" (list . "broker") }}
{{- $host := printf "%s-$(RINGFENCE_NODE_ID).%s" .Release.Name (include "ringfence.domain" .) }}
{{- $scheme := empty .Values.tls.secret | ternary "HTTP" "HTTPS" }}
{{- $external := .Values.external | default dict }}
{{- $volumes := until (int .Values.volumes.count) -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{ $labels }}
spec:
  clusterIP: None
  # Brokers must reach each other to become ready, and one that is catching up still serves clients.
  publishNotReadyAddresses: true
  selector: {{ $labels }}
  ports:
    - { name: kafka, port: 9092 }
    - { name: native, port: 9192 }
    - { name: controller, port: 9193 }
    - { name: admin, port: 9644 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
  labels: {{ $labels }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ $labels }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{ $labels }}
spec:
  serviceName: {{ .Release.Name }}
  replicas: {{ .Values.replicas }}
  # After a crash of all brokers, partitions wait for several replicas. Updates still go one pod at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{ $labels }}
  template:
    metadata:
      labels: {{ include "ringfence.podLabels" (list . "broker") }}
      annotations: {{ merge (dict "checksum/settings" (include "ringfence.settings" . | sha256sum)) .Values.podAnnotations | toJson }}
    spec:
      {{- include "ringfence.pod" (list . "broker") | nindent 6 }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      containers:
        - name: broker
          image: {{ required "image is not set; build the Dockerfile, push the image, and pass --set image=NAME:TAG" .Values.image | quote }}
          command:
            - /bin/sh
            - /config/start.sh
            - --config=/config/ringfence.toml
            {{- if .Values.recoverMetadata }}
            - --recover-metadata
            {{- end }}
          {{- with .Values.envSecret }}
          envFrom:
            - secretRef: { name: {{ quote . }} }
          {{- end }}
          env:
            - name: RINGFENCE_NODE_ID
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
            {{- if ne .Values.rack "none" }}
            - name: RINGFENCE_BROKER_RACK
              valueFrom:
                fieldRef:
                  fieldPath: {{ eq .Values.rack "node" | ternary "spec.nodeName" "metadata.labels['topology.kubernetes.io/zone']" }}
            {{- end }}
            # Not in the file, which the image's variable would override.
            - name: RINGFENCE_LOG_DIRS
              value: /data/{{ join ",/data/" $volumes }}
            - name: RINGFENCE_ADVERTISED_LISTENERS
              value: KAFKA://{{ .Values.advertisedKafka | default (printf "%s:9092" $host) }},NATIVE://{{ $host }}:9192,CONTROLLER://{{ $host }}:9193
            {{- if $external.type }}
            - name: EXTERNAL_HOST
              {{- if $external.host }}
              value: {{ quote $external.host }}
              {{- else }}
              valueFrom:
                fieldRef: { fieldPath: status.hostIP }
              {{- end }}
            {{- if eq $external.type "NodePort" }}
            - { name: FIRST_NODE_PORT, value: {{ quote $external.firstNodePort }} }
            {{- else }}
            - { name: EXTERNAL_PORT, value: {{ quote $external.port }} }
            {{- end }}
            {{- end }}
            # These two are not in the file, which pods of the previous image read too during an upgrade.
            {{- with .Values.tls.clusterName }}
            - { name: RINGFENCE_SECURITY_CLUSTER_NAME, value: {{ quote . }} }
            {{- end }}
            {{- if .Values.etcd.allowPlaintext }}
            - { name: RINGFENCE_ETCD_PLAINTEXT_ALLOWED, value: "true" }
            {{- end }}
            - name: RINGFENCE_BOOTSTRAP
              value: {{ $host }}:9192
            {{- if .Values.tls.secret }}
            - name: RINGFENCE_SSL_CERTIFICATE_LOCATION
              value: /secrets/tls/broker-$(RINGFENCE_NODE_ID).pem
            - name: RINGFENCE_SSL_KEY_LOCATION
              value: /secrets/tls/broker-$(RINGFENCE_NODE_ID).key
            - name: RINGFENCE_COMMAND_CONFIG
              value: /config/client-$(RINGFENCE_NODE_ID).properties
            {{- end }}
          ports:
            - { name: kafka, containerPort: 9092 }
            - { name: native, containerPort: 9192 }
            - { name: controller, containerPort: 9193 }
            - { name: admin, containerPort: 9644 }
            {{- if $external.type }}
            - { name: external, containerPort: 9094 }
            {{- end }}
          # With a new number of shards, the journals are rewritten before the admin port responds.
          startupProbe:
            httpGet: { path: /livez, port: admin, scheme: {{ $scheme }} }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 900
          livenessProbe:
            httpGet: { path: /livez, port: admin, scheme: {{ $scheme }} }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz/in-sync, port: admin, scheme: {{ $scheme }} }
            periodSeconds: 2
            timeoutSeconds: 2
            successThreshold: 2
            failureThreshold: 1
          resources: {{ toJson .Values.resources }}
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            {{- include "ringfence.unprivileged" . | nindent 12 }}
            {{- with .Values.seccompProfile }}
            seccompProfile: { type: Localhost, localhostProfile: {{ quote . }} }
            {{- end }}
          volumeMounts:
            - { name: config, mountPath: /config }
            - { name: state, mountPath: /var/lib/ringfence-host }
            {{- range $volumes }}
            - { name: data-{{ . }}, mountPath: /data/{{ . }} }
            {{- end }}
            {{- if .Values.tls.secret }}
            - { name: tls, mountPath: /secrets/tls }
            {{- end }}
            {{- if .Values.etcd.tlsSecret }}
            - { name: etcd-tls, mountPath: /secrets/etcd }
            {{- end }}
      volumes:
        - name: config
          configMap: { name: {{ .Release.Name }} }
        # The image's state directory. It goes with the pod, so a replaced claim is accepted.
        - name: state
          emptyDir: {}
        {{- with .Values.tls.secret }}
        - name: tls
          secret: { secretName: {{ quote . }}, defaultMode: 0440 }
        {{- end }}
        {{- with .Values.etcd.tlsSecret }}
        - name: etcd-tls
          secret: { secretName: {{ quote . }}, defaultMode: 0440 }
        {{- end }}
  volumeClaimTemplates:
    {{- range $volumes }}
    - metadata: { name: data-{{ . }} }
      spec:
        {{- include "ringfence.claim" $.Values.volumes | nindent 8 }}
    {{- end }}
