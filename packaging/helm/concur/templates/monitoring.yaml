{{- /* Each release has its own job, so that one cluster's health cannot hide another's alerts. */}}
{{- $job := printf "%s/%s" .Release.Namespace (include "concur.name" .) }}
{{- if .Values.monitoring.serviceMonitor -}}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
{{ include "concur.metadata" (list . "") }}
    {{- with .Values.monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  selector:
    matchLabels:
      concur/nodes: {{ include "concur.name" . | quote }}
  endpoints:
    - port: metrics
      # Keeps Concur's label `namespace`.
      honorLabels: true
      {{- with .Values.monitoring.basicAuthSecret }}
      basicAuth:
        username: {name: {{ quote . }}, key: username}
        password: {name: {{ quote . }}, key: password}
      {{- end }}
      relabelings:
        - {targetLabel: job, replacement: {{ quote $job }}}
        - {targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- end }}
{{- if .Values.monitoring.prometheusRule }}
{{- $source := .Files.Get "alerts.yml" | required "this copy of the chart lacks alerts.yml; copy the whole folder" }}
{{- $alerts := $source | replace "job=\"concur\"" (printf "job=%q" $job) | fromYaml }}
{{- range $alerts.groups }}
{{- range .rules }}
{{- /* The Prometheus operator routes alerts by their Kubernetes namespace. */}}
{{- $_ := set .labels "namespace" $.Release.Namespace }}
{{- /* The other alerts concern a whole node, so their series have the target's `namespace`, not Concur's. */}}
{{- if or (contains "$labels.namespace" .annotations.summary) (contains "concur_finding" .expr) }}
{{- /* Takes the first of the two labels that is set, since a Prometheus may override honorLabels. */}}
{{- $both := printf `label_join(%s, "exported_namespace", ";", "exported_namespace", "namespace")` .expr }}
{{- $_ = set . "expr" (printf `label_replace(%s, "exported_namespace", "$1", "exported_namespace", ";?([^;]*).*")` $both) }}
{{- end }}
{{- end }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
{{ include "concur.metadata" (list . "") }}
    {{- with .Values.monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  {{- toYaml $alerts | nindent 2 }}
{{- end }}
