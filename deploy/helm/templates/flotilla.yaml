{{- $name := include "flotilla.name" . }}
{{- $peers := printf "%s-peers" $name }}
{{- $replicas := int .Values.replicas }}
{{- $scheme := .Values.secrets | empty | ternary "HTTP" "HTTPS" }}
{{- if lt $replicas (int .Values.copies) }}
{{- fail (printf "replicas %d: want at least %d nodes, one for each copy of the data (value copies)" $replicas (int .Values.copies)) }}
{{- end }}
{{- if not (or .Values.secrets .Values.insecure) }}
{{- fail "without TLS, anything that can reach the pods can read and write all data: set the value secrets, or accept that with --set insecure=true" }}
{{- end }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "flotilla.labels" . | nindent 4 }}
spec:
  selector: {{- include "flotilla.nodes" . | nindent 4 }}
  ports:
    - {name: redis, port: 6379, targetPort: redis}
    - {name: grpc, port: 7000, targetPort: grpc}
    - {name: http, port: 7003, targetPort: http}
    - {name: finder, port: 7004, targetPort: finder}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $peers }}
  labels: {{- include "flotilla.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true # nodes have to find each other before they are ready
  selector: {{- include "flotilla.nodes" . | nindent 4 }}
  ports:
    - {name: grpc, port: 7000}
    - {name: gossip, port: 7001}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{- include "flotilla.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "flotilla.nodes" . | nindent 6 }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "flotilla.labels" . | nindent 4 }}
spec:
  replicas: {{ $replicas }}
  serviceName: {{ $peers }}
  podManagementPolicy: Parallel # a node is ready only when it has a majority
  persistentVolumeClaimRetentionPolicy: {whenScaled: Retain, whenDeleted: Retain}
  selector:
    matchLabels: {{- include "flotilla.nodes" . | nindent 6 }}
  template: # must not depend on the number of replicas: scaling would restart all nodes
    metadata:
      labels: {{- include "flotilla.nodes" . | nindent 8 }}
    spec:
      {{- include "flotilla.pod" . | nindent 6 }}
      terminationGracePeriodSeconds: 180 # preStop, --stop-delay, and 20 s to stop
      topologySpreadConstraints:
        {{- range $key, $otherwise := .Values.spread }}
        - topologyKey: {{ $key }}
          whenUnsatisfiable: {{ $otherwise }}
          maxSkew: 1
          {{- if and (eq $key "kubernetes.io/hostname") (eq $otherwise "DoNotSchedule") }}
          # At most one pod on a machine, also while others are being drained: as long as there are
          # fewer machines than this, Kubernetes counts a machine without pods.
          minDomains: 1000
          {{- end }}
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {{- include "flotilla.nodes" $ | nindent 14 }}
        {{- end }}
      containers:
        - name: flotilla
          {{- include "flotilla.container" . | nindent 10 }}
            - {name: data, mountPath: /var/lib/flotilla}
          args:
            - start
            - --name=$(POD)
            - --data-dir=/var/lib/flotilla/data
            - --listen=:7000
            - --join={{ $peers }}:7001
            - --zone=$(ZONE)
            - --rejoin
            - --stop-delay=5s
            {{- with .Values.memory }}
            - --memory={{ . }}
            {{- end }}
            {{- if .Values.secrets }}
            - --advertise=$(POD).{{ $peers }}.{{ .Release.Namespace }}.svc
            - --gossip-key-file=/etc/flotilla/gossip.key
            {{- else }}
            - --advertise=$(IP)
            - --insecure
            {{- end }}
            {{- range .Values.extraArgs }}
            - {{ quote . }}
            {{- end }}
          ports:
            - {name: grpc, containerPort: 7000}
            - {name: gossip, containerPort: 7001}
            - {name: redis, containerPort: 7002}
            - {name: http, containerPort: 7003}
            - {name: finder, containerPort: 7004}
          startupProbe: # reading a large log takes a while
            httpGet: {path: /healthz, port: http, scheme: {{ $scheme }}}
            periodSeconds: 2
            failureThreshold: 1800
          livenessProbe: # does not depend on other nodes
            httpGet: {path: /healthz, port: http, scheme: {{ $scheme }}}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe: # the disruption budget counts on it
            # A group without a leader must not cut clients off from the other groups.
            httpGet: {path: "/readyz?exclude=quorum", port: http, scheme: {{ $scheme }}}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 15 # an election takes a second or two
          lifecycle:
            preStop: # wait until the other nodes are healthy
              exec: {command: [/usr/bin/flotilla, status, --check, --wait=2m]}
          resources: {{- toYaml .Values.resources | nindent 12 }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources: {requests: {storage: {{ quote .Values.storage }}}}
