{{- /* The name of all objects. It leaves room for what Kubernetes and the chart append. */}}
{{- define "flotilla.name" -}}
{{- $name := .Release.Name | replace "." "-" }}
{{- if not (contains .Chart.Name $name) }}{{ $name = printf "%s-%s" $name .Chart.Name }}{{ end }}
{{- if not (regexMatch "^[a-z]" $name) }}{{ fail (printf "release name %q: want a letter at the beginning" .Release.Name) }}{{ end }}
{{- $name | trunc 52 | trimAll "-" }}
{{- end }}

{{- /* Labels of the pods that run nodes. */}}
{{- define "flotilla.nodes" -}}
app.kubernetes.io/name: {{ .Chart.Name }}
app.kubernetes.io/instance: {{ quote .Release.Name }}
app.kubernetes.io/component: node
{{- end }}

{{- define "flotilla.labels" -}}
app.kubernetes.io/name: {{ .Chart.Name }}
app.kubernetes.io/instance: {{ quote .Release.Name }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end }}

{{- /* What all pods have in common. */}}
{{- define "flotilla.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
volumes:
  {{- if .Values.secrets }}
  - name: secrets
    projected:
      sources:
        {{- range .Values.secrets }}
        - secret: {name: {{ quote . }}}
        {{- end }}
  {{- end }}
  - {name: tmp, emptyDir: {}} # for "backup verify" and "restore"
{{- end }}

{{- /* What all containers have in common. More volumeMounts may follow. */}}
{{- define "flotilla.container" -}}
image: {{ quote .Values.image }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
env:
  - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
  - {name: IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
  # Kubernetes 1.35 and later know the zone. An empty one is no zone.
  - {name: ZONE, valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}}
  {{- /* A node finds a CPU limit by itself, and follows it if the pod is resized in place. */}}
  {{- if or .Values.cores (not ((.Values.resources).limits).cpu) }}
  # All pods count alike, whatever their hosts have. Images before 0.5.0 would refuse the flag --cores.
  - {name: FLOTILLA_CORES, value: {{ coalesce .Values.cores ((.Values.resources).requests).cpu 2 | quote }}}
  {{- end }}
  # Pods reuse addresses, also across namespaces. Images before 0.6.0 would refuse the flag --cluster-name.
  - {name: FLOTILLA_CLUSTER_NAME, value: {{ .Values.clusterName | default (printf "%s/%s" .Release.Namespace (include "flotilla.name" .)) | quote }}}
  {{- if .Values.secrets }}
  - {name: FLOTILLA_TLS_CA, value: /etc/flotilla/ca.crt}
  - {name: FLOTILLA_TLS_CERT, value: /etc/flotilla/tls.crt}
  - {name: FLOTILLA_TLS_KEY, value: /etc/flotilla/tls.key}
  - {name: FLOTILLA_SERVER, value: "$(POD).{{ include "flotilla.name" . }}-peers.{{ .Release.Namespace }}.svc:7000"} # the certificate has this name
  {{- end }}
volumeMounts:
  {{- if .Values.secrets }}
  - {name: secrets, mountPath: /etc/flotilla, readOnly: true}
  {{- end }}
  - {name: tmp, mountPath: /tmp}
{{- end }}

{{- /* Any of the nodes that stay. */}}
{{- define "flotilla.servers" -}}
{{- $name := include "flotilla.name" . }}
{{- $servers := list }}
{{- range until (int .Values.replicas) }}
{{- $servers = append $servers (printf "%s-%d.%s-peers.%s.svc:7000" $name . $name $.Release.Namespace) }}
{{- end }}
{{- join "," $servers }}
{{- end }}
