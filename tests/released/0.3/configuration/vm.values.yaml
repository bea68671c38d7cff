# Every value of release 0.3 that vm.yaml does not use.
apiVersion: berth/v1
kind: VirtualMachine
metadata: { name: a }
spec:
  image: tiny
  memory: 268435456
  performance: standard
  tuning: { pages: 4KiB, smt: siblings, numa: fewest, cpuShape: cores }
  guest: { system: linux, firmware: bios, seed: no-cloud }
  dns: { policy: network }
  rules:
    tolerations: [{ effect: PreferNoSchedule }]
    affinity: [{ domain: host, vms: app=db }, { domain: example.com/row, vms: "!old" }]
  runStrategy: Always
---
apiVersion: berth/v1
kind: VirtualMachine
metadata: { name: b }
spec:
  image: tiny
  performance: density
  tuning: { pages: never, smt: isolate }
  guest: { firmware: uefi, seed: ignition }
  runStrategy: Manual
---
apiVersion: berth/v1
kind: VirtualMachine
metadata: { name: c }
spec:
  image: tiny
  performance: high-performance
  tuning: { pages: 1GiB }
  guest: { seed: unattended }
  runStrategy: Once
---
apiVersion: berth/v1
kind: VirtualMachine
metadata: { name: d }
spec:
  image: tiny
  performance: high-density
  runStrategy: Halted
