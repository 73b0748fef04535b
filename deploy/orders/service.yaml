# Unlike the headless service `mosaik`, this one sends requests only to pods that are ready.
apiVersion: v1
kind: Service
metadata:
  name: orders
spec:
  selector: {app.kubernetes.io/name: mosaik}
  ports:
    - {name: http, port: 80, targetPort: http}
