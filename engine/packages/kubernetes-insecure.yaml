# A patch for kubernetes.yaml that turns TLS off, so that every pod has full access. A cluster that
# was created without TLS needs it. docs/guides/containers.md describes how to use it.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: ringlite
spec:
  template:
    spec:
      containers:
        - name: ringlite
          env:
            - name: RINGLITE_INSECURE
              value: "true"
            - name: RINGLITE_CREDENTIALS
              $patch: delete
          readinessProbe:
            httpGet: {scheme: HTTP}
          startupProbe:
            httpGet: {scheme: HTTP}
          livenessProbe:
            httpGet: {scheme: HTTP}
      volumes:
        - name: tls
          secret:
            optional: true
