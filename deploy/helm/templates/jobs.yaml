{{- $name := include "flotilla.name" . }}
{{- $replicas := int .Values.replicas }}
{{- $current := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- /* Argo CD cannot look it up, and runs pre-upgrade hooks before the first installation too. */}}
{{- $shrinks := or (not $current) (gt (int (dig "spec" "replicas" 0 $current)) $replicas) }}
# Creates the cluster, unless it exists. Then removes the nodes that scaling down has stopped.
# It is no hook, because "helm install --wait" runs hooks only when all pods are ready.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-{{ .Release.Revision }}
  labels: {{- include "flotilla.labels" . | nindent 4 }}
  annotations: # for Argo CD every revision is the first, and a job cannot be changed
    argocd.argoproj.io/hook: Sync
    argocd.argoproj.io/hook-delete-policy: BeforeHookCreation
spec:
  backoffLimit: 20
  template:
    metadata:
      labels: {{- include "flotilla.labels" . | nindent 8 }}
    spec:
      {{- include "flotilla.pod" . | nindent 6 }}
      restartPolicy: OnFailure
      initContainers:
        - name: init
          {{- include "flotilla.container" . | nindent 10 }}
          args:
            - init
            - --wait
            - --server={{ include "flotilla.servers" . }}
            - --replicas={{ int .Values.copies }}
            - --shards={{ int .Values.shards }}
            {{- if eq (toString .Values.hash) "slots" }}
            - --hash=slots
            {{- end }}
            {{- if ne (toString .Values.groups) "auto" }}
            - --groups={{ int .Values.groups }}
            {{- end }}
      containers:
        - name: finish
          {{- include "flotilla.container" . | nindent 10 }}
          args: [node, scale, {{ $name }}, {{ quote $replicas }}, --finish, "--server={{ include "flotilla.servers" . }}"]
---
# Before pods are removed, moves the data of their nodes to the others. If that is impossible,
# the upgrade stops and nothing changes.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-drain
  labels: {{- include "flotilla.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: {{ if $shrinks }}pre-upgrade,{{ end }}pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
    argocd.argoproj.io/hook: PreSync
    argocd.argoproj.io/hook-delete-policy: BeforeHookCreation,HookSucceeded
spec:
  backoffLimit: 0
  template:
    metadata:
      labels: {{- include "flotilla.labels" . | nindent 8 }}
    spec:
      {{- include "flotilla.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: drain
          {{- include "flotilla.container" . | nindent 10 }}
          args:
            - node
            - scale
            - {{ $name }}
            - {{ quote $replicas }}
            - --server={{ include "flotilla.servers" . }}
            {{- if not $current }}
            - --service={{ $name }}-peers.{{ .Release.Namespace }}.svc # succeeds if there is no cluster yet
            {{- end }}
