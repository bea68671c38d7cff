# A server on a worker, and a client on the control plane whose log has one line for each request.
apiVersion: apps/v1
kind: Deployment
metadata: {name: server}
spec:
  selector: {matchLabels: {app: server}}
  template:
    metadata: {labels: {app: server}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
        - name: main
          image: localhost/kubernetes/busybox:node
          command: [sh, -c, 'echo "hello from $(hostname)" > /tmp/index.html; exec httpd -f -p 8080 -h /tmp']
---
apiVersion: v1
kind: Service
metadata: {name: server}
spec: {selector: {app: server}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: Pod
metadata: {name: client, labels: {app: client}}
spec:
  nodeSelector: {node-role.kubernetes.io/control-plane: ""}
  tolerations: [{key: node-role.kubernetes.io/control-plane, operator: Exists}]
  terminationGracePeriodSeconds: 0
  containers:
    - name: main
      image: localhost/kubernetes/busybox:node
      command: [sh, -c, 'while :; do timeout 30 wget -qO- http://server/ 2>/dev/null || echo no answer; sleep 3; done']
