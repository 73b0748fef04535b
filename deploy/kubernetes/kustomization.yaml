# Lets an overlay, such as deploy/orders, build on the manifest.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - mosaik.yaml
