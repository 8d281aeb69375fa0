# Drain one machine at a time, so that two of the three nodes keep running.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: d-engine
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: d-engine
