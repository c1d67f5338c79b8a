# A temporary patch, in addition to kubernetes-backup.yaml, that bootstraps a new cluster from the
# backup. Remove it once the pod is ready: docs/guides/containers.md describes the steps.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: ringlite
spec:
  replicas: 1
  template:
    spec:
      containers:
        - name: ringlite
          # These replace the manifest's arguments, because this node must not wait for others.
          command: [ringlite, serve]
          args:
            - --advertise-address=$(NAME).ringlite:9001
            - --restore-from=$(RINGLITE_BACKUP_TO)
            - --memory=384MiB
