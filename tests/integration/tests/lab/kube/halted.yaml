apiVersion: kubevirt.io/v1
kind: VirtualMachine
metadata: {name: db, labels: {app: db}}
spec:
  runStrategy: Halted
  template:
    spec:
      domain:
        memory: {guest: 128Mi}
        devices:
          disks: [{name: root, disk: {bus: virtio}}]
      volumes:
      - {name: root, containerDisk: {image: berth.dev/images/tiny}}
      - {name: seed, cloudInitNoCloud: {userData: "#cloud-config\npassword: swordfish\n"}}
