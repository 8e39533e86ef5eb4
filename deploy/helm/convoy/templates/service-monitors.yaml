{{- if .Values.serviceMonitor.enabled }}
{{- $name := include "convoy.name" . }}
{{- range $component, $own := dict "coordinator" (list "https" "coordinator") "agent" (list "metrics" "node") }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}-{{ $component }}
  labels:
    {{- include "convoy.labels" $ | nindent 4 }}
    {{- with $.Values.serviceMonitor.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  selector:
    matchLabels:
      {{- include "convoy.labels" $ | nindent 6 }}
      app.kubernetes.io/component: {{ $component }}
  endpoints:
    - port: {{ first $own }}
      scheme: https
      authorization:
        credentials: {name: {{ quote $.Values.serviceMonitor.tokenSecret }}, key: {{ $component }}s}
      tlsConfig:
        serverName: {{ last $own }}.convoy.invalid
        ca:
          secret: {name: {{ $name }}-credentials, key: authority.pem}
{{- end }}
{{- end }}
