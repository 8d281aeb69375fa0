- op: add
  path: /spec/template/spec/containers/0/args/-
  value: --etcd-cert-file=/tls/node.pem
- op: add
  path: /spec/template/spec/containers/0/args/-
  value: --etcd-key-file=/tls/node.key
- op: add
  path: /spec/template/spec/containers/0/args/-
  value: --etcd-trusted-ca-file=/tls/ca/clients-ca.pem
