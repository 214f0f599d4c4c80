{{- if eq .Values.tls.mode "certManager" }}
{{- $name := include "concur.name" . -}}
apiVersion: cert-manager.io/v1
kind: Issuer
{{ include "concur.metadata" (list . "-self-signed") }}
spec:
  selfSigned: {}
{{- /* Any certificate from the peer CA can join the cluster, so that CA is never shared. */}}
{{- range $port, $issuer := dict "peer" dict "server" .Values.tls.issuerRef }}
{{- $ca := printf "%s-%s-ca" $name $port }}
{{- if not $issuer }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
{{ include "concur.metadata" (list $ (printf "-%s-ca" $port)) }}
spec:
  isCA: true
  commonName: {{ $ca }}
  secretName: {{ $ca }}
  duration: 87600h
  # With the same key, certificates from before and after a renewal verify each other.
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Never}
  issuerRef: {name: {{ $name }}-self-signed}
---
apiVersion: cert-manager.io/v1
kind: Issuer
{{ include "concur.metadata" (list $ (printf "-%s-ca" $port)) }}
spec:
  ca: {secretName: {{ $ca }}}
{{- end }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
{{ include "concur.metadata" (list $ (print "-" $port)) }}
spec:
  secretName: {{ include "concur.tlsSecret" (list $ $port) }}
  issuerRef: {{ $issuer | default (dict "name" $ca) | toJson }}
  privateKey: {algorithm: ECDSA, size: 256}
  usages: [digital signature, server auth{{ if eq $port "peer" }}, client auth{{ end }}]
  dnsNames:
    - "*.{{ include "concur.domain" $ }}"
    {{- if eq $port "server" }}
    {{- $service := printf "%s.%s" $name $.Release.Namespace }}
    {{- $nodes := include "concur.domain" $ }}
    {{- $suffix := print "." ($.Values.clusterDomain | default "cluster.local") }}
    {{- $shortNames := list $name $service (print $service ".svc") $nodes }}
    {{- $fullNames := list (print $service ".svc" $suffix) (print $nodes $suffix) (print "*." $nodes $suffix) }}
    {{- range concat $shortNames $fullNames $.Values.tls.dnsNames | uniq }}
    - {{ quote . }}
    {{- end }}
    {{- end }}
{{- end }}
{{- end }}
