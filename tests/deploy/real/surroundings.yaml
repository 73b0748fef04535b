# What the order service needs around it in a test: an S3 server, a warehouse and customers.
apiVersion: v1
kind: Service
metadata: {name: warehouse}
spec:
  selector: {app: surroundings}
  ports:
    - {name: http, port: 80, targetPort: 8000}
---
apiVersion: v1
kind: Service
metadata: {name: s3}
spec:
  selector: {app: surroundings}
  ports:
    - {name: http, port: 80, targetPort: 9000}
---
apiVersion: v1
kind: Pod
metadata:
  name: surroundings
  labels: {app: surroundings}
spec:
  restartPolicy: Never  # A restart would forget what was acknowledged.
  terminationGracePeriodSeconds: 1
  securityContext:
    runAsNonRoot: true
    runAsUser: 10001
    seccompProfile: {type: RuntimeDefault}
  containers:
    - name: customers
      image: ORDERS_IMAGE
      command: [python, /test/customers.py]
      readinessProbe: {tcpSocket: {port: 8000}}
      resources: {requests: {cpu: 200m}}
      securityContext: &restricted
        allowPrivilegeEscalation: false
        capabilities: {drop: [ALL]}
      volumeMounts:
        - {name: program, mountPath: /test}
    - name: s3
      image: rclone/rclone:1.71
      args: [serve, s3, /buckets, --config=/dev/null, "--addr=:9000", "--auth-key=test,secret"]
      readinessProbe: {tcpSocket: {port: 9000}}
      resources: {requests: {cpu: 100m}}
      securityContext: *restricted
      volumeMounts:
        - {name: bucket, mountPath: /buckets/backups}
  volumes:
    - {name: program, configMap: {name: customers}}
    - {name: bucket, emptyDir: {}}
