#!/bin/sh
# Prints a pod for the commands that need a stopped node, such as `mosaik log restore`:
#   deploy/kubernetes/offline.sh mosaik-0 | kubectl create -f -
# It is made from the StatefulSet, so it has the member's image, settings, secrets and volume, but it only sleeps.
# It also has the name of the member's pod, so the two cannot exist at the same time. It has no labels, so
# it gets no requests. This script changes nothing.
set -eu
pod=${1:?name the pod of a member, such as mosaik-0}

from_statefulset() {
  kubectl patch statefulset mosaik --dry-run=client --output yaml --type json --patch "$1"
}

claim=$(kubectl get pvc "data-$pod" --ignore-not-found --output name)
if [ -z "$claim" ]; then
  echo "There is no claim data-$pod, so the pod gets an empty volume." >&2
  from_statefulset "
  - {op: replace, path: /apiVersion, value: v1}
  - {op: replace, path: /kind, value: PersistentVolumeClaim}
  - {op: replace, path: /metadata, value: {name: data-$pod}}
  - {op: copy, from: /spec/selector/matchLabels, path: /metadata/labels}
  - {op: copy, from: /spec/volumeClaimTemplates/0/spec, path: /spec}
  - {op: remove, path: /status}"
  echo ---
fi

from_statefulset "
- {op: replace, path: /apiVersion, value: v1}
- {op: replace, path: /kind, value: Pod}
- {op: replace, path: /metadata, value: {name: $pod}}
- {op: copy, from: /spec/template/spec, path: /spec}
- {op: remove, path: /status}
- {op: add, path: /spec/volumes/-, value: {name: data, persistentVolumeClaim: {claimName: data-$pod}}}
- {op: add, path: /spec/terminationGracePeriodSeconds, value: 1}
- {op: add, path: /spec/containers/0/command, value: [sleep, infinity]}
- {op: add, path: /spec/containers/0/args, value: []}
- {op: add, path: /spec/containers/0/lifecycle, value: null}
- {op: add, path: /spec/containers/0/startupProbe, value: null}
- {op: add, path: /spec/containers/0/livenessProbe, value: null}
- {op: add, path: /spec/containers/0/readinessProbe, value: null}"
