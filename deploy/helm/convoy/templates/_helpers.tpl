{{/* Leaves room for "-coordinator" and the hash that a StatefulSet adds to it in a label. */}}
{{- define "convoy.name" -}}
{{ .Release.Name | trunc 40 | trimSuffix "-" }}
{{- end }}

{{- define "convoy.labels" -}}
app.kubernetes.io/name: convoy
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "convoy.imageName" -}}
{{- $variant := ternary "cuda" "cpu" (gt (int .Values.agents.gpus) 0) -}}
{{- $tag := .Values.image.tag | default (printf "%s-%s" .Chart.AppVersion $variant) -}}
{{ printf "%s:%s" .Values.image.repository $tag }}
{{- end }}

{{- define "convoy.image" -}}
image: {{ include "convoy.imageName" . | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{- end }}

{{/*
Takes a list: the root context, and the name of a StatefulSet. Releases refuse each other, so a
rolling update of the image would never end, and jobs would lose their unsaved steps.
*/}}
{{- define "convoy.refuseRollingUpgrade" -}}
{{- $root := index . 0 }}{{ $set := index . 1 -}}
{{- $new := include "convoy.imageName" $root -}}
{{- with lookup "apps/v1" "StatefulSet" $root.Release.Namespace $set -}}
{{- $old := (first .spec.template.spec.containers).image -}}
{{- if ne $old $new -}}
{{- fail (printf "cannot change the image from %s to %s while the StatefulSet %s exists. Pause the jobs with `python3 deploy/upgrade.py pause`, delete both StatefulSets, whose volumes are kept, and upgrade again; see docs/how-to/upgrade.md" $old $new $set) -}}
{{- end -}}
{{- end -}}
{{- end }}

{{/* The part of a coordinator's address that follows its pod name. */}}
{{- define "convoy.coordinatorSuffix" -}}
.{{ include "convoy.name" . }}-coordinator.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}:7700
{{- end }}

{{/* The addresses of all coordinators, separated by commas. */}}
{{- define "convoy.coordinators" -}}
{{- range $index := until (int .Values.coordinators.replicas) -}}
{{ if $index }},{{ end }}http://{{ include "convoy.name" $ }}-coordinator-{{ $index }}{{ include "convoy.coordinatorSuffix" $ }}
{{- end -}}
{{- end }}

{{- define "convoy.coordinatorConfig" -}}
cluster = {{ include "convoy.name" . | quote }}
listen = "0.0.0.0:7700"
{{- if .Values.tls.siteSecret }}
site_certificate = "/etc/convoy-site/tls.crt"
site_key = "/etc/convoy-site/tls.key"
{{- end }}
{{ .Values.coordinators.config }}
{{- end }}

{{- define "convoy.agentConfig" -}}
coordinators = {{ include "convoy.coordinators" . | splitList "," | toJson }}
work_dir = "/var/lib/convoy/work"
metrics_listen = "0.0.0.0:7710"
copy_port = 7799
drain_s = {{ int .Values.agents.drainSeconds }}
{{- if gt (int .Values.agents.gpus) 0 }}
gpus = true
slots = {{ int .Values.agents.gpus }}
{{- else }}
slots = {{ int .Values.agents.slots }}
{{- end }}
{{- with .Values.agents.interface }}
interface = {{ quote . }}
{{- end }}
{{ .Values.agents.config }}
{{- end }}

{{/* Takes a list: the root context, and either .Values.coordinators or .Values.agents. */}}
{{- define "convoy.podSettings" -}}
{{- $root := index . 0 }}{{ $own := index . 1 -}}
enableServiceLinks: false
imagePullSecrets: {{ toJson $root.Values.image.pullSecrets }}
securityContext: {{ toJson $root.Values.podSecurityContext }}
nodeSelector: {{ toJson $own.nodeSelector }}
tolerations: {{ toJson $own.tolerations }}
{{- end }}

{{/* Takes the port name. Nothing listens while a pod waits to join, which can take a long time. */}}
{{- define "convoy.probes" -}}
startupProbe:
  httpGet: {path: /livez, port: {{ . }}, scheme: HTTPS}
  periodSeconds: 1
  failureThreshold: 3600
livenessProbe:
  httpGet: {path: /livez, port: {{ . }}, scheme: HTTPS}
  timeoutSeconds: 5
  failureThreshold: 6
readinessProbe:
  httpGet: {path: /readyz, port: {{ . }}, scheme: HTTPS}
  periodSeconds: 2
  timeoutSeconds: 2
{{- end }}

{{/* Takes a `storage` section of the values. */}}
{{- define "convoy.volumeClaim" -}}
volumeClaimTemplates:
  - metadata:
      name: data
    spec:
      accessModes: [ReadWriteOnce]
      {{- with .className }}
      storageClassName: {{ quote . }}
      {{- end }}
      resources:
        requests:
          storage: {{ .size }}
{{- end }}
