# What release 0.3 requires, and no more.
apiVersion: berth/v1
kind: VirtualMachine
metadata:
  name: web-1
spec:
  image: tiny
  devices:
    - { kind: "10de:2204" }
  nics:
    - { network: lan }
  rules:
    hostWishes: [{ weight: 80, hosts: ssd }]
    tolerations: [{}]
    affinity: [{ domain: zone, vms: app=db }]
    spread: [{ domain: rack, maxSkew: 2, vms: app=web }]
  disks:
    - { name: data }
