{{- if .Values.ingress.enabled }}
{{- $name := include "convoy.name" . }}
{{- $own := .Values.ingress }}
{{- /* A backend has one protocol, so the command line's gRPC needs an Ingress of its own. */}}
{{- range $protocol, $path := dict "HTTPS" "/" "GRPCS" "/convoy.v1." }}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ $name }}-{{ lower $protocol }}
  labels: {{- include "convoy.labels" $ | nindent 4 }}
  {{- $nginx := "nginx.ingress.kubernetes.io/" }}
  {{- $defaults := dict (print $nginx "backend-protocol") $protocol (print $nginx "proxy-body-size") "0" (print $nginx "proxy-read-timeout") "86400" }}
  annotations: {{- mergeOverwrite $defaults $own.annotations | toYaml | nindent 4 }}
spec:
  {{- with $own.className }}
  ingressClassName: {{ quote . }}
  {{- end }}
  tls:
    - hosts: [{{ quote $own.host }}]
      {{- with $own.tlsSecret }}
      secretName: {{ quote . }}
      {{- end }}
  rules:
    - host: {{ quote $own.host }}
      http:
        paths:
          - path: {{ $path }}
            pathType: ImplementationSpecific
            backend:
              service: {name: {{ $name }}, port: {name: https}}
{{- end }}
{{- end }}
