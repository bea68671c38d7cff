# Every field that release 0.3 knows.
apiVersion: berth/v1
kind: VirtualMachine
metadata:
  name: web-1
  project: shop
  labels: { app: web }
  annotations: { note: "the first" }
spec:
  instanceType: standard-2
  cpus: 2
  memory: 256MiB
  performance: high
  preference: fast
  tuning:
    pages: 2MiB
    smt: whole-cores
    numa: single
    dedicatedEmulator: true
    dedicatedIothreads: 1
    cpuShape: sockets
    maxCpus: 4
    maxMemory: 1GiB
  guest:
    system: windows
    firmware: secure-boot
    tpm: true
    seed: config-drive
    media: [drivers]
    hardware:
      bootOrder: [cd1, disk]
      bootBus: sata
      bootSerial: ROOT-1
      nicModel: e1000e
      generationId: true
      watchdog: reset
      clock: local
      hyperv: [relaxed, vapic]
      tablet: usb
      video: virtio
      iothreadPerDisk: true
      realtime: true
  devices:
    - { kind: "10de:2204", count: 2 }
  nics:
    - { network: lan, mac: "52:54:00:00:00:01", ip: 10.20.0.9, prefixes: [172.20.3.0/24] }
  dns:
    policy: own
    servers: [10.0.0.53]
    search: [example.com]
  rules:
    hosts: ["gpu,zone in (a,b)"]
    hostWishes: [{ weight: 80, hosts: ssd>1 }]
    hostGroup: prod
    tolerations: [{ key: gpu, value: a100, effect: NoSchedule }]
    affinity: [{ anti: true, domain: zone, vms: app=db, preferredWeight: 5 }]
    spread: [{ domain: rack, maxSkew: 2, whenUnsatisfiable: ScheduleAnyway, vms: app=web }]
    priority: -3
  image: tiny
  diskSize: 1GiB
  storageClass: fast
  keepDisk: true
  disks:
    - { name: data, bus: scsi, readOnly: true, serial: DATA-1, volume: 5bqjt6t4zm4cm2ksst40, size: 1GiB }
  runStrategy: RerunOnFailure
  graceSeconds: 30
  cpuModel: host
  machineType: pc-q35-7.2
  evictionStrategy: stop
  migration: { maxDowntimeMs: 100, onStall: pause, autoConverge: true, compression: true, bandwidth: 500MiB, streams: 8 }
  protection: "on"
  vendorData: "#cloud-config"
  networkConfig: "version: 2"
  userData: "#cloud-config"
  userDataSecret: answers
guest: {}
