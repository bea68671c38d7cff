# The objects that need the running VM of kube.yaml. make-data.sh creates them step by step.
apiVersion: kubevirt.io/v1
kind: VirtualMachineInstanceMigration
metadata: { name: app, namespace: cluster, labels: { step: "1" } }
spec: { vmiName: app }
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshot
metadata: { name: monday, namespace: cluster, labels: { step: "2" } }
spec: { source: { persistentVolumeClaimName: blank } }
---
apiVersion: snapshot.kubevirt.io/v1beta1
kind: VirtualMachineSnapshot
metadata: { name: before, namespace: cluster, labels: { step: "3" } }
spec: { source: { apiGroup: kubevirt.io, kind: VirtualMachine, name: app } }
---
apiVersion: clone.kubevirt.io/v1beta1
kind: VirtualMachineClone
metadata: { name: twin, namespace: cluster, labels: { step: "4" } }
spec:
  source: { apiGroup: snapshot.kubevirt.io, kind: VirtualMachineSnapshot, name: before }
  target: { apiGroup: kubevirt.io, kind: VirtualMachine, name: twin }
---
apiVersion: snapshot.kubevirt.io/v1beta1
kind: VirtualMachineRestore
metadata: { name: undo, namespace: cluster, labels: { step: "5" } }
spec:
  target: { apiGroup: kubevirt.io, kind: VirtualMachine, name: former }
  virtualMachineSnapshotName: before
