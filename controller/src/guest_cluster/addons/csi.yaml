# KubeVirt's CSI driver, which makes a volume of Berth for each claim and attaches it to the VM of the pod's node.
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata: {name: csi.kubevirt.io}
spec: {attachRequired: true, podInfoOnMount: true, fsGroupPolicy: ReadWriteOnceWithFSType}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: kubevirt-csi-controller, namespace: kube-system}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: kubevirt-csi-controller}
rules:
  - {apiGroups: [""], resources: [nodes, pods], verbs: [get, list, watch]}
  - {apiGroups: [""], resources: [persistentvolumes], verbs: [get, list, watch, create, update, patch, delete]}
  - {apiGroups: [""], resources: [persistentvolumeclaims, persistentvolumeclaims/status], verbs: [get, list, watch, update, patch]}
  - {apiGroups: [""], resources: [events], verbs: [list, watch, create, update, patch]}
  - {apiGroups: [storage.k8s.io], resources: [storageclasses, csinodes, volumeattributesclasses], verbs: [get, list, watch]}
  - {apiGroups: [storage.k8s.io], resources: [volumeattachments, volumeattachments/status], verbs: [get, list, watch, update, patch]}
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotclasses], verbs: [get, list, watch]}
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshots, volumesnapshotcontents, volumesnapshotcontents/status]
    verbs: [get, list, watch, update, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: kubevirt-csi-controller}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: kubevirt-csi-controller}
subjects: [{kind: ServiceAccount, name: kubevirt-csi-controller, namespace: kube-system}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: kubevirt-csi-controller, namespace: kube-system}
rules:
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [get, list, watch, create, update]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: kubevirt-csi-controller, namespace: kube-system}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: kubevirt-csi-controller}
subjects: [{kind: ServiceAccount, name: kubevirt-csi-controller, namespace: kube-system}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: kubevirt-csi-controller, namespace: kube-system}
spec:
  replicas: 1
  strategy: {type: Recreate}
  selector: {matchLabels: {app.kubernetes.io/name: kubevirt-csi-controller}}
  template:
    metadata:
      labels: {app.kubernetes.io/name: kubevirt-csi-controller}
      annotations: {berth.dev/credentials: $credentials-hash}
    spec:
      serviceAccountName: kubevirt-csi-controller
      priorityClassName: system-cluster-critical
      hostAliases: $controllers
      nodeSelector: {node-role.kubernetes.io/control-plane: ""}
      tolerations:
        - {key: node-role.kubernetes.io/control-plane, operator: Exists}
        - {key: CriticalAddonsOnly, operator: Exists}
      containers:
        - name: driver
          image: $csi-driver
          imagePullPolicy: IfNotPresent
          args:
            - --endpoint=unix:///csi/csi.sock
            - --run-node-service=false
            - --infra-cluster-kubeconfig=/etc/berth/kubeconfig
            - $namespace-flag
            - $labels-flag
          env: [{name: INFRA_STORAGE_CLASS_ENFORCEMENT, value: $storage-classes}]
          resources: &small {requests: {cpu: 10m, memory: 30Mi}}
          volumeMounts:
            - &socket {name: socket, mountPath: /csi}
            - {name: account, mountPath: /etc/berth, readOnly: true}
        - name: provisioner
          image: $csi-provisioner
          imagePullPolicy: IfNotPresent
          args: [--csi-address=/csi/csi.sock, --timeout=3m, --retry-interval-max=1m, --default-fstype=ext4, $sidecar-election-flag]
          resources: *small
          volumeMounts: [*socket]
        - name: attacher
          image: $csi-attacher
          imagePullPolicy: IfNotPresent
          args: [--csi-address=/csi/csi.sock, --timeout=3m, --retry-interval-max=1m, $sidecar-election-flag]
          resources: *small
          volumeMounts: [*socket]
        - name: resizer
          image: $csi-resizer
          imagePullPolicy: IfNotPresent
          args: [--csi-address=/csi/csi.sock, --timeout=3m, --handle-volume-inuse-error=false, $sidecar-election-flag]
          resources: *small
          volumeMounts: [*socket]
        - name: snapshotter
          image: $csi-snapshotter
          imagePullPolicy: IfNotPresent
          args: [--csi-address=/csi/csi.sock, --timeout=3m, $sidecar-election-flag]
          resources: *small
          volumeMounts: [*socket]
      volumes:
        - {name: socket, emptyDir: {}}
        - {name: account, secret: {secretName: berth-account}}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: kubevirt-csi-node, namespace: kube-system}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: kubevirt-csi-node}
rules:
  - {apiGroups: [""], resources: [nodes], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: kubevirt-csi-node}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: kubevirt-csi-node}
subjects: [{kind: ServiceAccount, name: kubevirt-csi-node, namespace: kube-system}]
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: kubevirt-csi-node, namespace: kube-system}
spec:
  selector: {matchLabels: {app.kubernetes.io/name: kubevirt-csi-node}}
  template:
    metadata:
      labels: {app.kubernetes.io/name: kubevirt-csi-node}
    spec:
      serviceAccountName: kubevirt-csi-node
      priorityClassName: system-node-critical
      tolerations: [{operator: Exists}]
      # A Node gets this label together with the annotation without which the driver exits.
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms: [{matchExpressions: [{key: berth.dev/node-pool, operator: Exists}]}]
      containers:
        - name: driver
          image: $csi-driver
          imagePullPolicy: IfNotPresent
          args: [--endpoint=unix:///csi/csi.sock, --run-controller-service=false, --node-name=$(NODE)]
          env: [{name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
          resources: {requests: {cpu: 10m, memory: 30Mi}}
          securityContext: {privileged: true}
          volumeMounts:
            - {name: socket, mountPath: /csi}
            - {name: kubelet, mountPath: /var/lib/kubelet, mountPropagation: Bidirectional}
            - {name: devices, mountPath: /dev}
            - {name: udev, mountPath: /run/udev}
        - name: registrar
          image: $csi-registrar
          imagePullPolicy: IfNotPresent
          args: [--csi-address=/csi/csi.sock, --timeout=1m, --kubelet-registration-path=/var/lib/kubelet/plugins/csi.kubevirt.io/csi.sock]
          resources: {requests: {cpu: 5m, memory: 20Mi}}
          volumeMounts:
            - {name: socket, mountPath: /csi}
            - {name: registration, mountPath: /registration}
      volumes:
        - {name: socket, hostPath: {path: /var/lib/kubelet/plugins/csi.kubevirt.io, type: DirectoryOrCreate}}
        - {name: registration, hostPath: {path: /var/lib/kubelet/plugins_registry, type: Directory}}
        - {name: kubelet, hostPath: {path: /var/lib/kubelet, type: Directory}}
        - {name: devices, hostPath: {path: /dev, type: Directory}}
        - {name: udev, hostPath: {path: /run/udev, type: Directory}}
