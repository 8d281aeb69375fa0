apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: d-engine
spec:
  template:
    spec:
      containers:
        - name: d-engine
          # The image has no `sleep`. An empty node in memory, which only the pod itself can reach, keeps the container running.
          args:
            - serve
            - --engine=mem
            - --data=/unused
            - --listen=127.0.0.1:9099
          envFrom: null
          startupProbe: null
          livenessProbe: null
          readinessProbe: null
