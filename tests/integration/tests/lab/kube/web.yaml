apiVersion: kubevirt.io/v1
kind: VirtualMachine
metadata: {name: web, labels: {app: web}}
spec:
  runStrategy: Always
  dataVolumeTemplates:
  - metadata: {name: web-root}
    spec:
      source: {http: {url: "URL"}}
      storage: {resources: {requests: {storage: 1Gi}}}
  template:
    metadata: {labels: {app: web}}
    spec:
      domain:
        resources: {requests: {memory: 128Mi}}
        devices:
          disks: [{name: root, disk: {bus: virtio}}, {name: seed, disk: {bus: virtio}}]
          interfaces: [{name: default, bridge: {}}]
      networks: [{name: default, pod: {}}]
      volumes:
      - {name: root, dataVolume: {name: web-root}}
      - name: seed
        cloudInitNoCloud: {secretRef: {name: web-seed}}
