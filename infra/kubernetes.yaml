# Three servers of Leat and a daily backup, for Kubernetes 1.30 or later.
# docs/operate/deploy-tools.md shows how to name the image, and how to create the ConfigMap and the Secrets.
# If the namespace has a NetworkPolicy, let the pods reach each other on port 4437.
apiVersion: v1
kind: Namespace
metadata:
  name: leat
  labels:
    pod-security.kubernetes.io/enforce: restricted
    pod-security.kubernetes.io/warn: restricted
---
apiVersion: v1
kind: ServiceAccount
metadata: { name: leat, namespace: leat }
automountServiceAccountToken: false
---
apiVersion: v1
kind: Service
metadata: { name: leat, namespace: leat }
spec:
  selector: { app.kubernetes.io/name: leat }
  ports:
    - { name: http, port: 4437, targetPort: http }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: { name: leat, namespace: leat }
spec:
  selector:
    matchLabels: { app.kubernetes.io/name: leat }
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: leat, namespace: leat }
spec:
  replicas: 3
  strategy:
    rollingUpdate: { maxUnavailable: 0 }
  selector:
    matchLabels: { app.kubernetes.io/name: leat }
  template:
    metadata:
      labels: { app.kubernetes.io/name: leat }
    spec:
      serviceAccountName: leat
      # Kubernetes would set variables that begin with LEAT_ for the Service.
      enableServiceLinks: false
      # This covers the pause of preStop, and the longest shutdown of Leat, which takes 40 s.
      terminationGracePeriodSeconds: 60
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: leat }
      securityContext:
        runAsNonRoot: true
        # The user `nonroot` of the image.
        runAsUser: 65532
        runAsGroup: 65532
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: leat
          image: leat
          args:
            - serve
            # If pods have IPv6 addresses, write [::]:4437 and http://[$(POD_IP)]:4437.
            - --listen=0.0.0.0:4437
            - --advertise=http://$(POD_IP):4437
            - --root-token-file=/etc/leat/root-token
            - --memory-mib=256
            - --log-format=json
          envFrom:
            - configMapRef: { name: leat }
            - secretRef: { name: leat-credentials, optional: true }
          env:
            # If `env` lacks this variable, EKS adds the region of the cluster here, which overrides `envFrom`.
            - name: AWS_REGION
              valueFrom:
                configMapKeyRef: { name: leat, key: AWS_REGION, optional: true }
            - name: POD_IP
              valueFrom:
                fieldRef: { fieldPath: status.podIP }
          ports:
            - { name: http, containerPort: 4437 }
          # A new pod must be able to write to the store before it replaces an old one.
          startupProbe:
            httpGet: { path: /ready, port: http }
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 60
          # The other probes do not use /ready, because all pods fail it together while the store is down.
          readinessProbe:
            httpGet: { path: /health, port: http }
            periodSeconds: 5
            timeoutSeconds: 5
          livenessProbe:
            httpGet: { path: /health, port: http }
            timeoutSeconds: 5
            failureThreshold: 6
          lifecycle:
            # Leat refuses new requests after SIGTERM, so the pod must leave all load balancers before that signal.
            # If yours needs longer, raise this pause and terminationGracePeriodSeconds together.
            preStop:
              sleep: { seconds: 10 }
          # The limit covers --memory-mib and the margin of docs/operate/storage.md. Raise both together.
          resources:
            requests: { cpu: 250m, memory: 512Mi }
            limits: { memory: 512Mi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            # Without subPath, a changed token reaches the running pods.
            - { name: root-token, mountPath: /etc/leat, readOnly: true }
      volumes:
        - name: root-token
          secret: { secretName: leat-root-token }
---
# With an account of its own for the backup, the servers need no access to the backup's bucket.
apiVersion: v1
kind: ServiceAccount
metadata: { name: leat-backup, namespace: leat }
automountServiceAccountToken: false
---
# Add an alarm for failed jobs, because a backup also reports lost records by failing.
apiVersion: batch/v1
kind: CronJob
metadata: { name: leat-backup, namespace: leat }
spec:
  schedule: "0 3 * * *"
  timeZone: Etc/UTC
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # A retry continues an interrupted backup.
      backoffLimit: 2
      # A pod that cannot start would otherwise block all later backups, without a failed job.
      activeDeadlineSeconds: 82800
      template:
        metadata:
          labels: { app.kubernetes.io/name: leat-backup }
        spec:
          serviceAccountName: leat-backup
          enableServiceLinks: false
          restartPolicy: Never
          securityContext:
            runAsNonRoot: true
            runAsUser: 65532
            runAsGroup: 65532
            seccompProfile: { type: RuntimeDefault }
          containers:
            - name: backup
              image: leat
              args: [backup, --keep-days=90, --log-format=json]
              envFrom:
                - configMapRef: { name: leat }
                - secretRef: { name: leat-credentials, optional: true }
              env:
                - name: AWS_REGION
                  valueFrom:
                    configMapKeyRef: { name: leat, key: AWS_REGION, optional: true }
              resources:
                requests: { cpu: 250m, memory: 1Gi }
                limits: { memory: 1Gi }
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: { drop: [ALL] }
