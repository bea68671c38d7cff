# The same as vm.minimal.yaml, with the defaults of release 0.3 written out.
apiVersion: berth/v1
kind: VirtualMachine
metadata:
  name: web-1
  labels: {}
  annotations: {}
spec:
  image: tiny
  tuning: {}
  guest: { media: [] }
  devices:
    - { kind: "10de:2204", count: 1 }
  nics:
    - { network: lan }
  dns: { servers: [], search: [] }
  rules:
    hosts: []
    hostWishes: [{ weight: 80, hosts: ssd }]
    tolerations: [{}]
    affinity: [{ anti: false, domain: zone, vms: app=db }]
    spread: [{ domain: rack, maxSkew: 2, whenUnsatisfiable: DoNotSchedule, vms: app=web }]
    priority: 0
  disks:
    - { name: data, bus: virtio, readOnly: false }
