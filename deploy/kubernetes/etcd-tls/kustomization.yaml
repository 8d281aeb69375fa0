# The cluster with TLS, and the etcd API at https://d-engine-client:2379. Both ports require a client certificate.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../tls
components:
  - ../etcd/port
patches:
  - path: statefulset.yaml
    target:
      kind: StatefulSet
      name: d-engine
