# Gives every pod a stable DNS name: d-engine-1.d-engine and so on.
apiVersion: v1
kind: Service
metadata:
  name: d-engine
  labels:
    app.kubernetes.io/name: d-engine
spec:
  clusterIP: None
  # The initial members must resolve each other's names before they can become ready.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: d-engine
  ports:
    - name: node
      port: 9081
