# The small test cluster, without its hosts, images and VMs.
{
  apiVersion: berth/v1,
  kind: Project,
  metadata: { name: shop, labels: { team: web } },
  quota: { vms: 16, cpus: 256, memory: 1TiB },
}
---
{
  apiVersion: berth/v1,
  kind: Project,
  metadata: { name: analytics, labels: { team: data } },
  quota: { vms: 40, storage: 8TiB },
}
---
{ apiVersion: berth/v1, kind: Role, metadata: { name: on-call }, rights: [vm.read, vm.power, vm.console] }
---
{ apiVersion: berth/v1, kind: Account, metadata: { name: admin }, roles: [cluster-admin] }
---
{ apiVersion: berth/v1, kind: Account, metadata: { name: auditor }, roles: [cluster-viewer] }
---
{ apiVersion: berth/v1, kind: Account, metadata: { name: shop-operator }, roles: [operator@shop] }
---
{ apiVersion: berth/v1, kind: Account, metadata: { name: shop-viewer }, roles: [viewer@shop] }
---
{ apiVersion: berth/v1, kind: Secret, metadata: { name: web-init, project: shop }, data: "#cloud-config" }
---
{ apiVersion: berth/v1, kind: StorageClass, metadata: { name: throttled }, spec: { pool: local, iopsLimit: 2000 } }
---
{ apiVersion: berth/v1, kind: Network, metadata: { name: default } }
---
{ apiVersion: berth/v1, kind: Network, metadata: { name: default, project: shop } }
---
{ apiVersion: berth/v1, kind: Network, metadata: { name: backend, project: shop }, spec: { v4: 10.20.0.0/24 } }
---
{ apiVersion: berth/v1, kind: Network, metadata: { name: default, project: analytics } }
---
{ apiVersion: berth/v1, kind: AddressPool, metadata: { name: public }, spec: { ranges: [203.0.113.0/28] } }
---
apiVersion: berth/v1
kind: NetworkPolicy
metadata: { name: database, project: shop }
spec: { vms: app=db, ingress: [{ peers: [{ vms: app=api }], ports: [{ port: 5432 }] }] }
---
apiVersion: berth/v1
kind: LoadBalancer
metadata: { name: storefront, project: shop }
spec: { vms: app=web, ports: [{ port: 443, targetPort: 8443 }], healthCheck: { httpPath: /healthz } }
---
{
  apiVersion: berth/v1,
  kind: DisruptionBudget,
  metadata: { name: database, project: shop },
  spec: { vms: app=db, maxUnavailable: 1 },
}
---
{ apiVersion: berth/v1, kind: Volume, metadata: { name: db-data-1, project: shop }, spec: { size: 500GiB } }
---
{ apiVersion: berth/v1, kind: Volume, metadata: { name: db-data-2, project: shop }, spec: { size: 500GiB } }
---
{ apiVersion: berth/v1, kind: Volume, metadata: { name: db-data-3, project: shop }, spec: { size: 500GiB } }
---
{
  apiVersion: berth/v1,
  kind: Volume,
  metadata: { name: archive, project: analytics },
  spec: { size: 2TiB, storageClass: throttled },
}
