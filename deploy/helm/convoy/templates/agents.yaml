{{- $name := include "convoy.name" . -}}
{{- include "convoy.refuseRollingUpgrade" (list . (printf "%s-agent" $name)) -}}
{{- $own := .Values.agents -}}
{{- $labels := printf "%s\napp.kubernetes.io/component: agent" (include "convoy.labels" .) -}}
{{- $devices := dict -}}
{{- if gt (int $own.gpus) 0 }}{{ $_ := set $devices "nvidia.com/gpu" $own.gpus }}{{ end -}}
{{- with $own.rdma.resource }}{{ $_ := set $devices . $own.rdma.count }}{{ end -}}
{{- /* Pods without requests are evicted first. A default must not exceed the user's limit. */ -}}
{{- $resources := mergeOverwrite (dict "limits" $devices) (deepCopy $own.resources) -}}
{{- range $resource, $amount := dict "cpu" (mul 2 $own.gpus) "memory" (printf "%dGi" (mul 8 $own.gpus)) -}}
{{- $requests := $resources.requests | default dict -}}
{{- $isSet := or (hasKey $requests $resource) (hasKey ($resources.limits | default dict) $resource) -}}
{{- if and (gt (int $own.gpus) 0) (not $isSet) }}{{ $_ := set $resources "requests" (set $requests $resource $amount) }}{{ end -}}
{{- end -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-agent
  labels: {{- $labels | nindent 4 }}
spec:
  clusterIP: None
  selector: {{- $labels | nindent 4 }}
  ports:
    - {name: metrics, port: 7710}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}-agent
  labels: {{- $labels | nindent 4 }}
spec:
  serviceName: {{ $name }}-agent
  replicas: {{ $own.replicas }}
  podManagementPolicy: Parallel
  # Gives an agent's workers time to join their jobs before the next agent is replaced.
  minReadySeconds: 10
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  {{- include "convoy.volumeClaim" $own.storage | nindent 2 }}
  template:
    metadata:
      labels: {{- $labels | nindent 8 }}
      annotations:
        checksum/config: {{ include "convoy.agentConfig" . | sha256sum }}
        {{- with $own.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      {{- include "convoy.podSettings" (list . $own) | nindent 6 }}
      affinity: {{ toJson $own.affinity }}
      automountServiceAccountToken: false
      # On SIGTERM, the agent drains its node and then terminates any remaining workers.
      terminationGracePeriodSeconds: {{ add $own.drainSeconds 15 }}
      {{- with $own.runtimeClassName }}
      runtimeClassName: {{ quote . }}
      {{- end }}
      {{- if $own.hostNetwork }}
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      {{- end }}
      containers:
        - name: agent
          {{- include "convoy.image" . | nindent 10 }}
          args:
            - kubernetes
            - agent
            - --config=/etc/convoy/agent.toml
            - --dir=/run/convoy
            - --name=$(POD_NAME)
            - --address=$(POD_IP)
            - --token-file=/etc/convoy-token/node-token
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - {name: HOME, value: /var/lib/convoy/home}
            - {name: TMPDIR, value: /tmp}
            {{- with $own.env }}{{ toYaml . | nindent 12 }}{{ end }}
          ports:
            - {name: metrics, containerPort: 7710}
            - {name: copies, containerPort: 7799}
          {{- include "convoy.probes" "metrics" | nindent 10 }}
          resources: {{ toJson $resources }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
              {{- if and $own.rdma.resource (eq (toString (.Values.podSecurityContext).runAsUser) "0") }}
              # Added capabilities take effect only for root.
              add: [IPC_LOCK]
              {{- end }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/convoy}
            - {name: config, mountPath: /etc/convoy, readOnly: true}
            - {name: token, mountPath: /etc/convoy-token, readOnly: true}
            - {name: run, mountPath: /run/convoy}
            - {name: tmp, mountPath: /tmp}
            - {name: shm, mountPath: /dev/shm}
            {{- with $own.volumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - name: config
          configMap: {name: {{ $name }}}
        # Mount only the token: agents never see the certificate authority's key.
        - name: token
          secret:
            secretName: {{ $name }}-credentials
            defaultMode: 0400
            items:
              - {key: node-token, path: node-token}
        - name: run
          emptyDir: {medium: Memory, sizeLimit: 1Mi}
        - name: tmp
          emptyDir: {}
        - name: shm
          emptyDir: {medium: Memory, sizeLimit: {{ $own.shmSize }}}
        {{- with $own.volumes }}{{ toYaml . | nindent 8 }}{{ end }}
