{{- $hasTls := ne .Values.tls.mode "none" }}
{{- $backups := include "concur.backups" . | fromJsonArray }}
{{- range $backup := $backups }}
{{- $suffix := list "-backup" $backup.name | compact | join "-" }}
{{- $otherRegions := list }}
{{- range $backups }}{{ if ne (toString .name) (toString $backup.name) }}{{ $otherRegions = append $otherRegions .region | compact }}{{ end }}{{ end }}
{{- if $backup.recipients }}
---
apiVersion: v1
kind: ConfigMap
{{ include "concur.metadata" (list $ $suffix) }}
data:
  recipients: {{ join "\n" $backup.recipients | quote }}
{{- end }}
---
apiVersion: batch/v1
kind: CronJob
{{ include "concur.metadata" (list $ $suffix) }}
spec:
  schedule: {{ quote $backup.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 1
      # A Job that never ends would block all later ones.
      activeDeadlineSeconds: {{ int $backup.deadlineSeconds }}
      template:
        metadata:
          labels:
            {{- include "concur.labels" $ | nindent 12 }}
            app.kubernetes.io/component: backup
            {{- with merge dict ($backup.podLabels | default dict) ($.Values.podLabels | default dict) }}{{ toYaml . | nindent 12 }}{{ end }}
          {{- with $backup.podAnnotations }}
          annotations: {{ toJson . }}
          {{- end }}
        spec:
          {{- include "concur.podSettings" (list $ $backup) | nindent 10 }}
          restartPolicy: Never
          containers:
            - name: backup
              {{- include "concur.containerSettings" $ | nindent 14 }}
              args:
                - backup
                - save
                - {{ $backup.url | default "/backups" | quote }}
                {{- with $backup.keep }}
                - --keep={{ int . }}
                {{- end }}
                {{- with $backup.maxAge }}
                - {{ print "--max-age=" . | quote }}
                {{- end }}
                {{- if eq (len $backups) 1 }}
                - --fail-on-skip
                {{- else }}
                - {{ print "--share-cuts=" $backup.cutsUrl | quote }}
                - {{ $backup.cutTtl | default "10min" | print "--cut-ttl=" | quote }}
                {{- end }}
                {{- if $backup.recipients }}
                - --recipients=/etc/concur/age/recipients
                {{- else if $backup.url }}
                - --unencrypted
                {{- end }}
                {{- if $backup.instanceCredentials }}
                - --instance-credentials
                {{- end }}
                - --endpoints={{ include "concur.endpoints" $ }}
                {{- with $backup.region }}
                - {{ print "--region=" . | quote }}
                {{- end }}
                {{- if $hasTls }}
                - --cacert=/etc/concur/server/ca.crt
                {{- end }}
                {{- if $backup.certificateSecret }}
                - --cert=/etc/concur/client/tls.crt
                - --key=/etc/concur/client/tls.key
                {{- end }}
              {{- if or $otherRegions $backup.userSecret $backup.caSecret $backup.extraEnv }}
              env:
                {{- with $otherRegions }}
                - {name: CONCUR_BACKUP_OTHER_REGIONS, value: {{ join "," . | quote }}}
                {{- end }}
                {{- with $backup.userSecret }}
                - name: CONCUR_USER
                  valueFrom: {secretKeyRef: {name: {{ quote . }}, key: user}}
                {{- end }}
                {{- if $backup.caSecret }}
                {{- include "concur.bucketCaVariable" $ | nindent 16 }}
                {{- end }}
                {{- with $backup.extraEnv }}{{ toYaml . | nindent 16 }}{{ end }}
              {{- end }}
              {{- with $backup.credentialsSecret }}
              envFrom: [{secretRef: {name: {{ quote . }}}}]
              {{- end }}
              resources: {{ toJson $backup.resources }}
              volumeMounts:
                {{- if $backup.claim }}
                - {name: backups, mountPath: /backups}
                {{- end }}
                {{- if $backup.recipients }}
                - {name: recipients, mountPath: /etc/concur/age, readOnly: true}
                {{- end }}
                - {name: tmp, mountPath: /tmp}
                {{- if $hasTls }}
                - {name: server, mountPath: /etc/concur/server, readOnly: true}
                {{- end }}
                {{- if $backup.certificateSecret }}
                - {name: client, mountPath: /etc/concur/client, readOnly: true}
                {{- end }}
                {{- if $backup.caSecret }}
                - {name: bucket-ca, mountPath: /etc/concur/bucket, readOnly: true}
                {{- end }}
                {{- with $backup.extraVolumeMounts }}{{ toYaml . | nindent 16 }}{{ end }}
          volumes:
            {{- with $backup.claim }}
            - {name: backups, persistentVolumeClaim: {claimName: {{ quote . }}}}
            {{- end }}
            {{- if $backup.recipients }}
            - {name: recipients, configMap: {name: {{ include "concur.name" $ }}{{ $suffix }}}}
            {{- end }}
            - {name: tmp, emptyDir: {}}
            {{- if $hasTls }}
            - name: server
              secret:
                secretName: {{ include "concur.tlsSecret" (list $ "server") }}
                items: [{key: ca.crt, path: ca.crt}]
            {{- end }}
            {{- with $backup.certificateSecret }}
            - {name: client, secret: {secretName: {{ quote . }}}}
            {{- end }}
            {{- with $backup.caSecret }}
            - {name: bucket-ca, secret: {secretName: {{ quote . }}, items: [{key: ca.crt, path: ca.crt}]}}
            {{- end }}
            {{- with $backup.extraVolumes }}{{ toYaml . | nindent 12 }}{{ end }}
{{- end }}
