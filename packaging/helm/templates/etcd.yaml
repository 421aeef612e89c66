{{- if not .Values.etcd.endpoints }}
{{- $name := printf "%s-etcd" .Release.Name }}
{{- $labels := include "ringfence.labels" (list . "etcd") }}
{{- $domain := include "ringfence.etcdDomain" . }}
{{- $scheme := empty .Values.etcd.tlsSecret | ternary "http" "https" }}
{{- $members := list }}
{{- range until 3 }}
  {{- $members = append $members (printf "%s-%d=%s://%s-%d.%s:2380" $name . $scheme $name . $domain) }}
{{- end -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  clusterIP: None
  # Members must reach each other to become ready.
  publishNotReadyAddresses: true
  selector: {{ $labels }}
  ports:
    - { name: client, port: 2379 }
    - { name: peer, port: 2380 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ $labels }}
---
# etcd holds the ACLs and password verifiers, so other pods reach only its metrics.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  podSelector:
    matchLabels: {{ $labels }}
  ingress:
    - from:
        - podSelector:
            matchLabels: {{ $labels }}
    - from:
        - podSelector:
            matchLabels: {{ include "ringfence.labels" (list . "broker") }}
      ports: [{ port: 2379 }]
    - ports: [{ port: 2381 }]
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  serviceName: {{ $name }}
  replicas: 3
  # No member is ready without a majority.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{ $labels }}
  template:
    metadata:
      labels: {{ include "ringfence.podLabels" (list . "etcd") }}
    spec:
      {{- include "ringfence.pod" (list . "etcd") | nindent 6 }}
      nodeSelector: {{ toJson .Values.etcd.nodeSelector }}
      tolerations: {{ toJson .Values.etcd.tolerations }}
      containers:
        - name: etcd
          image: {{ required "there is no etcd; set etcd.endpoints to an existing one, or etcd.image to run three members" .Values.etcd.image | quote }}
          command:
            - etcd
            - --name=$(POD_NAME)
            # Kubernetes makes the volume's root writable for the group, which etcd does not want of its directory.
            - --data-dir=/data/etcd
            - --listen-client-urls={{ $scheme }}://0.0.0.0:2379
            - --listen-peer-urls={{ $scheme }}://0.0.0.0:2380
            - --listen-metrics-urls=http://0.0.0.0:2381
            - --advertise-client-urls={{ $scheme }}://$(POD_NAME).{{ $domain }}:2379
            - --initial-advertise-peer-urls={{ $scheme }}://$(POD_NAME).{{ $domain }}:2380
            - --initial-cluster={{ join "," $members }}
            - --initial-cluster-token={{ $name }}.{{ .Release.Namespace }}
            {{- if .Values.etcd.tlsSecret }}
            {{- range list "" "peer-" }}
            - --{{ . }}client-cert-auth
            - --{{ . }}trusted-ca-file=/secrets/etcd/ca.crt
            - --{{ . }}cert-file=/secrets/etcd/tls.crt
            - --{{ . }}key-file=/secrets/etcd/tls.key
            {{- end }}
            {{- end }}
          # The operator's own ETCD_* variables. Unlike a value, they restart no member while another is being replaced.
          envFrom:
            - configMapRef: { name: {{ $name }}, optional: true }
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: { fieldPath: metadata.name }
          ports:
            - { name: client, containerPort: 2379 }
            - { name: peer, containerPort: 2380 }
            - { name: metrics, containerPort: 2381 }
          # No liveness probe: /health fails without a majority, which a restart does not bring back.
          readinessProbe:
            httpGet: { path: /health, port: metrics }
            periodSeconds: 5
            timeoutSeconds: 5
          resources: {{ toJson .Values.etcd.resources }}
          securityContext:
            {{- include "ringfence.unprivileged" . | nindent 12 }}
          volumeMounts:
            - { name: data, mountPath: /data }
      {{- with .Values.etcd.tlsSecret }}
            - { name: tls, mountPath: /secrets/etcd }
      volumes:
        - name: tls
          secret: { secretName: {{ quote . }}, defaultMode: 0440 }
      {{- end }}
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        {{- include "ringfence.claim" .Values.etcd | nindent 8 }}
{{- end }}
