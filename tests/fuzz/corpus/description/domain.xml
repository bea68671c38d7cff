<domain type='kvm'>
  <name>db_1</name>
  <memory unit='KiB'>262144</memory>
  <vcpu current='2'>8</vcpu>
  <os><type arch='x86_64'>hvm</type><loader type='pflash' secure='yes'>OVMF_CODE.fd</loader></os>
  <clock offset='localtime'/>
  <devices>
    <disk type='file' device='disk'>
      <driver type='raw'/><source file='/nonexistent/data.img'/><target dev='sda' bus='scsi'/><serial>DATA</serial><readonly/>
    </disk>
    <disk type='file' device='disk'>
      <driver type='qcow2'/><source file='/nonexistent/root.qcow2'/><target dev='vda' bus='virtio'/><boot order='1'/>
    </disk>
    <disk type='file' device='cdrom'><target dev='sdb' bus='sata'/></disk>
    <controller type='scsi' model='virtio-scsi'/>
    <interface type='bridge'><mac address='52:54:00:00:00:07'/><source bridge='br0'/><model type='virtio'/></interface>
    <hostdev mode='subsystem' type='pci'/>
  </devices>
</domain>
