# A pod that adds the name of its node to a file on the volume, and prints the file.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 64Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: writer-NODE}
spec:
  nodeSelector: {kubernetes.io/hostname: NODE}
  restartPolicy: OnFailure
  containers:
    - name: main
      image: localhost/kubernetes/busybox:node
      command: [sh, -c, 'echo NODE >> /data/nodes && cat /data/nodes']
      volumeMounts: [{name: data, mountPath: /data}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
