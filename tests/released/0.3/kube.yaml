# The objects that make-data.sh creates through the Kubernetes API: one of each kind that is stored.
{ apiVersion: v1, kind: Namespace, metadata: { name: cluster, labels: { team: web } } }
---
{ apiVersion: v1, kind: Secret, metadata: { name: seed, namespace: cluster }, stringData: { userdata: "#cloud-config\n" } }
---
{ apiVersion: v1, kind: ConfigMap, metadata: { name: settings, namespace: cluster, finalizers: [example.com/keep] }, data: { a: b } }
---
{ apiVersion: v1, kind: ServiceAccount, metadata: { name: robot, namespace: cluster } }
---
apiVersion: v1
kind: Event
metadata: { name: created, namespace: cluster }
involvedObject: { kind: ConfigMap, name: settings, namespace: cluster }
reason: Created
type: Normal
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: { name: reader, namespace: cluster }
rules: [{ apiGroups: [kubevirt.io], resources: [virtualmachines], verbs: [get, list] }]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: { name: robot, namespace: cluster }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: reader }
subjects: [{ kind: ServiceAccount, name: robot, namespace: cluster }]
---
apiVersion: instancetype.kubevirt.io/v1beta1
kind: VirtualMachineInstancetype
metadata: { name: own, namespace: cluster }
spec: { cpu: { guest: 1 }, memory: { guest: 64Mi } }
---
apiVersion: instancetype.kubevirt.io/v1beta1
kind: VirtualMachineClusterInstancetype
metadata: { name: common }
spec: { cpu: { guest: 2 }, memory: { guest: 1Gi } }
---
apiVersion: instancetype.kubevirt.io/v1beta1
kind: VirtualMachinePreference
metadata: { name: own, namespace: cluster }
spec: { cpu: { preferredCPUTopology: cores } }
---
apiVersion: instancetype.kubevirt.io/v1beta1
kind: VirtualMachineClusterPreference
metadata: { name: common }
spec: { cpu: { preferredCPUTopology: sockets } }
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: { name: claim, namespace: cluster }
spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 4Mi } } }
---
apiVersion: cdi.kubevirt.io/v1beta1
kind: DataVolume
metadata: { name: blank, namespace: cluster }
spec: { source: { blank: {} }, storage: { resources: { requests: { storage: 4Mi } } } }
---
apiVersion: kubevirt.io/v1
kind: VirtualMachine
metadata: { name: app, namespace: cluster }
spec:
  runStrategy: Always
  dataVolumeTemplates:
    - metadata: { name: app-root }
      spec:
        source: { registry: { url: "docker://berth.dev/images/tiny" } }
        storage: { resources: { requests: { storage: 4Mi } } }
  template:
    metadata: { annotations: { berth.dev/performance: density } }
    spec:
      domain: { cpu: { cores: 1 }, memory: { guest: 64Mi } }
      volumes:
        - { name: root, dataVolume: { name: app-root } }
        - { name: blank, dataVolume: { name: blank } }
        - { name: seed, cloudInitNoCloud: { secretRef: { name: seed } } }
---
apiVersion: migrations.kubevirt.io/v1alpha1
kind: MigrationPolicy
metadata: { name: quick }
spec: { allowAutoConverge: true, selectors: { namespaceSelector: { team: web } } }
---
apiVersion: v1
kind: Service
metadata: { name: app, namespace: cluster }
spec: { ports: [{ name: web, port: 80 }] }
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: { name: app-1, namespace: cluster, labels: { kubernetes.io/service-name: app } }
addressType: IPv4
ports: [{ name: web, port: 8080, protocol: TCP }]
endpoints: []
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: { name: db, namespace: cluster }
spec: { podSelector: { matchLabels: { app: db } }, ingress: [{ ports: [{ port: 5432 }] }] }
---
apiVersion: k8s.cni.cncf.io/v1
kind: NetworkAttachmentDefinition
metadata: { name: back, namespace: cluster }
spec: { config: '{"type": "berth", "subnets": "10.77.0.0/24"}' }
---
apiVersion: cdi.kubevirt.io/v1beta1
kind: DataSource
metadata: { name: golden, namespace: cluster }
spec: { source: { pvc: { name: blank, namespace: cluster } } }
