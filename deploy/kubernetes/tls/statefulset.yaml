- op: add
  path: /spec/template/spec/containers/0/args/-
  value: --tls-cert=/tls/node.pem
- op: add
  path: /spec/template/spec/containers/0/args/-
  value: --tls-key=/tls/node.key
- op: add
  path: /spec/template/spec/containers/0/args/-
  value: --tls-ca=/tls/ca/nodes-ca.pem
- op: add
  path: /spec/template/spec/containers/0/args/-
  value: --tls-client-ca=/tls/ca/clients-ca.pem
# Each pod mounts only its own certificate and key. Kubernetes does not update subPath mounts, so a renewal requires a restart.
- op: add
  path: /spec/template/spec/containers/0/volumeMounts/-
  value:
    name: identities
    mountPath: /tls/node.pem
    subPathExpr: $(POD_NAME).d-engine.pem
    readOnly: true
- op: add
  path: /spec/template/spec/containers/0/volumeMounts/-
  value:
    name: identities
    mountPath: /tls/node.key
    subPathExpr: $(POD_NAME).d-engine.key
    readOnly: true
- op: add
  path: /spec/template/spec/containers/0/volumeMounts/-
  value:
    name: authorities
    mountPath: /tls/ca
    readOnly: true
- op: add
  path: /spec/template/spec/volumes
  value:
    - name: tmp
      emptyDir: {}
    - name: identities
      secret:
        secretName: d-engine-tls
        # 0440; YAML parsers disagree about octal numbers.
        defaultMode: 288
    - name: authorities
      secret:
        secretName: d-engine-tls
        items:
          - { key: nodes-ca.pem, path: nodes-ca.pem }
          - { key: clients-ca.pem, path: clients-ca.pem }
