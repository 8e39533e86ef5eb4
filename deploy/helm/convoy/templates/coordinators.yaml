{{- $name := include "convoy.name" . -}}
{{- include "convoy.refuseRollingUpgrade" (list . (printf "%s-coordinator" $name)) -}}
{{- $own := .Values.coordinators -}}
{{- $labels := printf "%s\napp.kubernetes.io/component: coordinator" (include "convoy.labels" .) -}}
# For clients: any ready coordinator forwards requests to the leader.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "convoy.labels" . | nindent 4 }}
spec:
  selector: {{- $labels | nindent 4 }}
  ports:
    - {name: https, port: 7700, appProtocol: https}
---
# For coordinators and agents: coordinator addresses must resolve before the pods can become ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-coordinator
  labels: {{- $labels | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- $labels | nindent 4 }}
  ports:
    - {name: https, port: 7700}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}-coordinator
  labels: {{- $labels | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- $labels | nindent 6 }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}-coordinator
  labels: {{- $labels | nindent 4 }}
spec:
  serviceName: {{ $name }}-coordinator
  replicas: {{ $own.replicas }}
  # No coordinator is ready until a majority is running.
  podManagementPolicy: Parallel
  # Gives the other coordinators time to find a pod at its new address before the next pod restarts.
  minReadySeconds: 5
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  {{- include "convoy.volumeClaim" $own.storage | nindent 2 }}
  template:
    metadata:
      labels: {{- $labels | nindent 8 }}
      annotations:
        checksum/config: {{ include "convoy.coordinatorConfig" . | sha256sum }}
    spec:
      {{- include "convoy.podSettings" (list . $own) | nindent 6 }}
      serviceAccountName: {{ $name }}-coordinator
      {{- if $own.affinity }}
      affinity: {{ toJson $own.affinity }}
      {{- else }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- $labels | nindent 20 }}
      {{- end }}
      containers:
        - name: coordinator
          {{- include "convoy.image" . | nindent 10 }}
          args:
            - kubernetes
            - coordinator
            - --config=/etc/convoy/coordinator.toml
            - --dir=/var/lib/convoy
            - --address=http://$(POD_NAME){{ include "convoy.coordinatorSuffix" . }}
            - --coordinators=$(CONVOY_COORDINATORS)
            - --secret={{ $name }}-credentials
            {{- if $own.recover }}
            - --recover
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: CONVOY_COORDINATORS
              value: {{ include "convoy.coordinators" . | quote }}
            {{- range $own.env }}
            - {{ toJson . }}
            {{- end }}
          ports:
            - {name: https, containerPort: 7700}
          {{- include "convoy.probes" "https" | nindent 10 }}
          resources: {{ toJson $own.resources }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/convoy}
            - {name: config, mountPath: /etc/convoy, readOnly: true}
            {{- if .Values.tls.siteSecret }}
            - {name: site, mountPath: /etc/convoy-site, readOnly: true}
            {{- end }}
            {{- if $own.webhookSecret }}
            - {name: webhooks, mountPath: /etc/convoy-webhooks, readOnly: true}
            {{- end }}
      volumes:
        - name: config
          configMap: {name: {{ $name }}}
        {{- with .Values.tls.siteSecret }}
        - name: site
          secret: {secretName: {{ quote . }}, defaultMode: 0400}
        {{- end }}
        {{- with $own.webhookSecret }}
        - name: webhooks
          secret: {secretName: {{ quote . }}, defaultMode: 0400}
        {{- end }}
