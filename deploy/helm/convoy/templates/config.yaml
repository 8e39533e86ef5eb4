apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "convoy.name" . }}
  labels: {{- include "convoy.labels" . | nindent 4 }}
data:
  coordinator.toml: | {{- include "convoy.coordinatorConfig" . | nindent 4 }}
  agent.toml: | {{- include "convoy.agentConfig" . | nindent 4 }}
