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
      {{- include "concur.nodeLabels" . | nindent 6 }}
  endpoints:
    - port: metrics
      # Keeps Concur's label `namespace`.
      honorLabels: true
      relabelings:
        - {targetLabel: job, replacement: {{ quote $job }}}
        - {targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- end }}
{{- if .Values.monitoring.prometheusRule }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
{{ include "concur.metadata" (list . "") }}
    {{- with .Values.monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  {{- .Files.Get "alerts.yml" | replace "job=\"concur\"" (printf "job=%q" $job) | fromYaml | toYaml | nindent 2 }}
{{- end }}
