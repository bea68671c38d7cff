# Every field of the other kinds that `berth apply` of release 0.3 knows.
apiVersion: berth/v1
kind: Project
metadata: { name: shop, labels: { team: web }, annotations: { note: first } }
quota: { vms: 10, cpus: 40, memory: 64GiB, volumes: 20, storage: 1TiB, networks: 2 }
defaultProtection: "on"
---
{ apiVersion: berth/v1, kind: Role, metadata: { name: starter }, rights: [vm.read, vm.power] }
---
{ apiVersion: berth/v1, kind: Account, metadata: { name: ada }, roles: [viewer, starter@shop] }
---
{ apiVersion: berth/v1, kind: InstanceType, metadata: { name: large }, spec: { cpus: 16, memory: 64GiB } }
---
apiVersion: berth/v1
kind: Preference
metadata: { name: fast }
spec:
  pages: 2MiB
  smt: whole-cores
  numa: single
  dedicatedEmulator: true
  dedicatedIothreads: 1
  cpuShape: sockets
  maxCpus: 4
  maxMemory: 1GiB
  protection: "on"
  guest: { system: windows, firmware: secure-boot, tpm: true, seed: config-drive }
---
{ apiVersion: berth/v1, kind: Secret, metadata: { name: text, project: shop }, data: "#cloud-config" }
---
{ apiVersion: berth/v1, kind: Secret, metadata: { name: binary }, binaryData: AAEC }
---
{ apiVersion: berth/v1, kind: Pool, metadata: { name: fast }, spec: { kind: directory, path: /srv/nvme, overcommitPercent: 200 } }
---
{ apiVersion: berth/v1, kind: Pool, metadata: { name: nfs }, spec: { kind: shared-directory, path: /mnt/nfs } }
---
{ apiVersion: berth/v1, kind: Pool, metadata: { name: thin }, spec: { kind: lvm-thin, thinPool: vg0/vms } }
---
{ apiVersion: berth/v1, kind: Pool, metadata: { name: san }, spec: { kind: block, devices: [wwn-0x6001405a], witness: wwn-0x6001405a } }
---
{ apiVersion: berth/v1, kind: Pool, metadata: { name: vault }, spec: { kind: backup-directory, path: /mnt/backups } }
---
apiVersion: berth/v1
kind: Pool
metadata: { name: offsite }
spec: { kind: s3, url: "https://s3.example/backups", region: eu-1, secret: s3-keys }
---
apiVersion: berth/v1
kind: StorageClass
metadata: { name: small }
spec: { pool: nfs, default: true, maxSize: 100GiB, iopsLimit: 2000, bandwidthLimit: 100MiB }
---
apiVersion: berth/v1
kind: Image
metadata: { name: debian }
spec:
  url: https://files.example/debian.qcow2
  mirrors: [https://mirror.example/debian.qcow2]
  checksum: sha256:9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08
  secret: login
---
{ apiVersion: berth/v1, kind: Image, metadata: { name: fedora }, spec: { registry: "registry.example/disks/fedora:42" } }
---
apiVersion: berth/v1
kind: Image
metadata: { name: tiny }
spec: { sha256: 9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08, virtualSize: 64MiB }
---
apiVersion: berth/v1
kind: Network
metadata: { name: lan }
spec: { v4: 10.20.0.0/16, v6: "fd00:1:2:3::/64", dnsUpstreams: [10.0.0.53], dnsSearch: [example.com], mtu: 1400, encrypted: true }
---
apiVersion: berth/v1
kind: Network
metadata: { name: office }
spec:
  v4: 192.0.2.0/24
  provider: { interface: eno2, vlan: 10, addressing: range, range: 192.0.2.100-192.0.2.199, gateway: 192.0.2.1 }
---
apiVersion: berth/v1
kind: AddressPool
metadata: { name: outside }
spec: { ranges: [203.0.113.0/28], interface: eno2, hosts: edge, projects: [shop] }
---
apiVersion: berth/v1
kind: NetworkPolicy
metadata: { name: db }
spec:
  vms: app=db
  network: lan
  ingress:
    - peers: [{ vms: app=web, projects: team=web }, { cidr: 192.0.2.0/24, except: [192.0.2.128/25] }]
      ports: [{ port: 5432 }, { protocol: udp, first: 8000, last: 8999 }]
  egress: []
---
apiVersion: berth/v1
kind: LoadBalancer
metadata: { name: web }
spec:
  network: lan
  vms: app=web
  endpoints: [10.20.0.100]
  ports: [{ protocol: tcp, port: 443, targetPort: 8443 }]
  healthCheck: { port: 8080, httpPath: /healthz, https: true, disabled: false }
  preservesClients: true
  address: { pool: outside, address: 203.0.113.5, ipv6: false }
---
{ apiVersion: berth/v1, kind: ExternalAddress, metadata: { name: db }, spec: { vm: db-1, network: lan, address: { pool: outside } } }
---
apiVersion: berth/v1
kind: Volume
metadata: { name: data }
spec: { size: 20GiB, image: tiny, storageClass: small, iopsLimit: 1000, bandwidthLimit: 100MiB }
---
apiVersion: berth/v1
kind: Pool
metadata: { name: ceph }
spec: { kind: rbd, cephPool: vms, monitors: ["10.0.0.1:3300"], cephUser: berth, secret: ceph-key }
---
{ apiVersion: berth/v1, kind: Pool, metadata: { name: other }, spec: { kind: backup-directory, path: /mnt/other, access: read-only } }
---
apiVersion: berth/v1
kind: Pool
metadata: { name: safe }
spec:
  kind: backup-directory
  path: /mnt/safe
  access: take-over
  key: pool-key
  schedules:
    - name: nightly
      selector: app=db
      project: shop
      clusterState: true
      every: 1d
      at: "02:00"
      keepLast: 3
      keepDaily: 7
      keepWeekly: 4
      keepMonthly: 12
      verifyEvery: 7d
      maxRunning: 2
      bandwidth: 100MiB
---
apiVersion: berth/v1
kind: MigrationPolicy
metadata: { name: databases }
spec:
  projects: team=ops
  vms: app=db
  migration: { maxDowntimeMs: 100, onStall: pause, autoConverge: true, compression: false, bandwidth: 500MiB, streams: 8 }
---
{ apiVersion: berth/v1, kind: DisruptionBudget, metadata: { name: web, project: shop }, spec: { vms: app=web, maxUnavailable: 25% } }
---
{ apiVersion: berth/v1, kind: DisruptionBudget, metadata: { name: db }, spec: { vms: app=db, minAvailable: 2 } }
---
apiVersion: berth/v1
kind: GuestCluster
metadata: { name: prod }
spec:
  image: kube-node
  controlPlane: { count: 3, memory: 8GiB }
  workers:
    - { name: workers, count: 5, instanceType: standard-4, performance: density, storageClass: small }
    - name: large
      count: 2
      cpus: 8
      memory: 64GiB
      diskSize: 200GiB
      rules: { hosts: [gpu] }
      labels: { size: large }
      taints: ["size=large:NoSchedule"]
  nodeSubnet: 10.30.0.0/20
  podSubnet: 10.112.0.0/16
  serviceSubnet: 10.96.0.0/16
  dnsServers: [10.0.0.53]
  addressPool: outside
  apiAddress: 203.0.113.9
  cloudController: true
  nodeExporter: true
  sshKeys: ["ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4f"]
  slow: false
  replaceAfterSeconds: 600
  drainTimeoutSeconds: 300
  storageClasses: [small]
  addons:
    - name: teams
      manifests: |
        { apiVersion: v1, kind: Namespace, metadata: { name: web } }
