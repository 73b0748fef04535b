apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: mosaik
spec:
  template:
    spec:
      containers:
        - name: node
          env:
            # For a server other than AWS, add ?endpoint=https://host:port
            - {name: MOSAIK_BACKUP__URL, value: "s3://backups/orders"}
            # A read waits for an election to finish instead of failing.
            - {name: MOSAIK_CONSENSUS__QUERY_TIMEOUT, value: "10"}
            - {name: WAREHOUSE_URL, value: "http://warehouse"}
          envFrom:
            - secretRef: {name: orders-s3}  # the AWS_ variables
          ports:
            - {name: http, containerPort: 8000}
          # A rollout goes on once a pod is ready, so ask both the member and the application.
          # The application alone would not do: it answers through the other members while its own cannot.
          readinessProbe:
            httpGet: null
            exec:
              command:
                - python
                - -c
                - |
                  from urllib.request import ProxyHandler, build_opener
                  direct = build_opener(ProxyHandler({}))  # It ignores HTTP_PROXY.
                  direct.open("http://127.0.0.1:9100/readyz", timeout=5)
                  direct.open("http://127.0.0.1:8000/customers/probe/orders", timeout=5)
            periodSeconds: 5
            timeoutSeconds: 10
          # Requests still arrive until every proxy has learned that the pod stops, so delay SIGTERM.
          # A cloud's load balancer may need longer. This counts towards terminationGracePeriodSeconds.
          lifecycle:
            preStop:
              exec: {command: [sleep, "5"]}
