# The address for applications: d-engine-client:9081. It routes only to pods that are ready.
apiVersion: v1
kind: Service
metadata:
  name: d-engine-client
  labels:
    app.kubernetes.io/name: d-engine
spec:
  selector:
    app.kubernetes.io/name: d-engine
  ports:
    - name: node
      port: 9081
