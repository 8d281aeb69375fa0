# The same cluster with TLS. Create the certificates first:
#   d-engine certs dev certs d-engine-1.d-engine d-engine-2.d-engine d-engine-3.d-engine
#   mkdir authorities && mv certs/*-ca.key authorities/     # keeps the CA keys out of the secret
#   kubectl create secret generic d-engine-tls --from-file=certs
#   kubectl apply -k deploy/kubernetes/tls
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../base
patches:
  - path: statefulset.yaml
    target:
      kind: StatefulSet
      name: d-engine
