#!/bin/sh
# Starts a rollout from mosaik 0.15 back to 0.14. Name the image with 0.15, and then the one with 0.14:
#   deploy/kubernetes/downgrade.sh orders:2 orders:1
# Each new pod first runs `mosaik storage downgrade` in an init container. That is a copy of the node's
# container, so it has the member's settings, secrets and volume. One patch makes both changes, so that
# no node of 0.15 starts on a store that was converted back. docs/how-to/upgrade-mosaik.md has the other steps.
set -eu
new=${1:?name the image with mosaik 0.15, and then the one with 0.14}
old=${2:?also name the image with mosaik 0.14}
pod=/spec/template/spec

others=$(kubectl get statefulset mosaik --output 'jsonpath={.spec.template.spec.initContainers}')

kubectl patch statefulset mosaik --type json --patch "
- {op: add, path: $pod/initContainers, value: ${others:-[]}}
- {op: copy, from: $pod/containers/0, path: $pod/initContainers/0}
- {op: add, path: $pod/initContainers/0/name, value: downgrade}
- {op: add, path: $pod/initContainers/0/image, value: '$new'}
- {op: add, path: $pod/initContainers/0/command, value: [mosaik, storage, downgrade]}
- {op: add, path: $pod/initContainers/0/args, value: []}
- {op: add, path: $pod/initContainers/0/ports, value: []}
- {op: add, path: $pod/initContainers/0/lifecycle, value: null}
- {op: add, path: $pod/initContainers/0/startupProbe, value: null}
- {op: add, path: $pod/initContainers/0/livenessProbe, value: null}
- {op: add, path: $pod/initContainers/0/readinessProbe, value: null}
- {op: replace, path: $pod/containers/0/image, value: '$old'}"
