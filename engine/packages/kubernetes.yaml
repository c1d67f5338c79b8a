# A cluster of three nodes: kubectl apply --filename kubernetes.yaml
# Build the image from the Containerfile, push it to your registry, and name it under `image`.
# It needs the Secret ringlite-tls. docs/guides/containers.md describes that, scaling and backups.
#
# Applications connect to this Service, at ringlite-client:9001. It lists only pods that are ready.
apiVersion: v1
kind: Service
metadata:
  name: ringlite-client
spec:
  selector:
    app: ringlite
  ports:
    - port: 9001
---
# The nodes discover each other through this Service, which also gives each pod its DNS name.
apiVersion: v1
kind: Service
metadata:
  name: ringlite
spec:
  clusterIP: None
  # No pod is ready before the nodes have found each other and elected a leader.
  publishNotReadyAddresses: true
  selector:
    app: ringlite
  ports:
    - port: 9001
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: ringlite
spec:
  serviceName: ringlite
  # Remove a member from the cluster before you lower this number.
  replicas: 3
  # Starting the pods in order would wait forever for the first one to become ready.
  podManagementPolicy: Parallel
  # A restarted pod has a new IP address, and cluster DNS may cache the old one for 30 s.
  minReadySeconds: 30
  selector:
    matchLabels:
      app: ringlite
  template:
    metadata:
      labels:
        app: ringlite
    spec:
      # A node transfers leadership and checkpoints its databases when it stops.
      terminationGracePeriodSeconds: 60
      securityContext:
        fsGroup: 1000
        fsGroupChangePolicy: OnRootMismatch
        runAsNonRoot: true
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app: ringlite
      containers:
        - name: ringlite
          image: ringlite:0.5.0
          env:
            - name: NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: RINGLITE_CREDENTIALS
              value: /tls/node.pem
          # Only the first three pods can bootstrap a cluster. The others wait to join it.
          command:
            - sh
            - -c
            - |
              case $NAME in *-[012]) set -- "$@" --expect=3 ;; esac; exec ringlite serve "$@"
            - sh
          args:
            # dqlite clients are redirected to this name. For those in other namespaces, use
            # $(NAME).ringlite.NAMESPACE.svc:9001.
            - --advertise-address=$(NAME).ringlite:9001
            - --discover=dns:ringlite:9001
            # A quarter of the memory limit is a reserve for work that exceeds this setting.
            - --memory=384MiB
          ports:
            - containerPort: 9001
          # There is no CPU limit, because an exhausted quota stalls the node for up to 100 ms.
          resources:
            requests:
              cpu: 250m
              memory: 512Mi
            limits:
              memory: 512Mi
          # Passes when the leader reaches this node and the node has caught up, so that a rolling
          # update keeps the quorum.
          readinessProbe:
            httpGet:
              scheme: HTTPS
              path: /readyz?sync&allow_spare
              port: 9001
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 5
          # A node that restores a backup opens its port only afterwards. This allows it an hour.
          startupProbe:
            httpGet:
              scheme: HTTPS
              path: /livez
              port: 9001
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 1800
          # Restarts a node that hangs. It passes without a quorum, which no restart would restore.
          livenessProbe:
            httpGet:
              scheme: HTTPS
              path: /livez
              port: 9001
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: data
              mountPath: /data
            - name: tls
              mountPath: /tls
              readOnly: true
      volumes:
        - name: tls
          secret:
            secretName: ringlite-tls
            defaultMode: 0440
            items:
              - {key: ca.crt, path: ca.pem}
              - {key: tls.crt, path: node.pem}
              - {key: tls.key, path: node.key}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 10Gi
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: ringlite
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app: ringlite
