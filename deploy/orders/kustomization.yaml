# The service of examples/orders: each pod runs a member and a web server.
# docs/how-to/deploy.md says which secrets it needs.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../kubernetes
  - service.yaml
patches:
  - path: statefulset.yaml
images:
  - {name: mosaik, newName: orders, newTag: "1"}  # Built from the Dockerfile in this directory.
