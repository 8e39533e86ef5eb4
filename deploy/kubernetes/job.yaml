# Runs one Convoy job on three pods, without a Convoy cluster; see docs/how-to/run-on-kubernetes.md.
# Requires the Secret train-key, and a PersistentVolumeClaim train-files with job.toml and its data.
apiVersion: v1
kind: Service
metadata:
  name: train
spec:
  # Gives the pods the names train-0.train and so on.
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    batch.kubernetes.io/job-name: train
---
apiVersion: batch/v1
kind: Job
metadata:
  name: train
  labels:
    # Kueue holds the Job until this LocalQueue admits it. Without Kueue the label does nothing.
    kueue.x-k8s.io/queue-name: user-queue
spec:
  completionMode: Indexed
  completions: 3
  parallelism: 3
  backoffLimit: 20
  podReplacementPolicy: Failed
  template:
    spec:
      subdomain: train
      restartPolicy: Never
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: convoy
          image: convoy:0.1.0-cuda
          workingDir: /work
          args:
            - run
            - job.toml
            - --nnodes=2:3
            - --rdzv-endpoint=train-0.train
            - --cluster-key=/secret/key
            - --resume-or-start
            - --gpus
          resources:
            # The minimum per GPU. Pods without requests are evicted first.
            requests: {cpu: 2, memory: 8Gi}
            limits:
              nvidia.com/gpu: 1
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: files, mountPath: /work}
            - {name: key, mountPath: /secret, readOnly: true}
            - {name: shm, mountPath: /dev/shm}
      volumes:
        - name: files
          persistentVolumeClaim: {claimName: train-files}
        - name: key
          secret: {secretName: train-key, defaultMode: 0400}
        - name: shm
          emptyDir: {medium: Memory}
