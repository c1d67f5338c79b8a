# A patch for kubernetes.yaml that requires a client certificate even of users with a password.
# docs/guides/containers.md describes how to use it.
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
            - name: RINGLITE_TLS_REQUIRE_CLIENT_CERT
              value: "true"
            # The kubelet has no client certificate. This port responds to its probes without one.
            - name: RINGLITE_HTTP
              value: 0.0.0.0:9002
          readinessProbe:
            httpGet: {port: 9002}
          startupProbe:
            httpGet: {port: 9002}
          livenessProbe:
            httpGet: {port: 9002}
