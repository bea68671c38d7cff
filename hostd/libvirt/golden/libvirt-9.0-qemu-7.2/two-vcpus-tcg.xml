<domain type="qemu">
  <name>berth-0123456789abcdefghjk</name>
  <uuid>b011f958-1feb-8ac0-adb4-f9431886e58f</uuid>
  <title>default/web-1</title>
  <metadata>
    <berth:vm xmlns:berth="https://berth.dev/domain/1" cluster="lab" uid="0123456789abcdefghjk" project="default" name="web-1" incarnation="1" epoch="42" restarts="3"/>
  </metadata>
  <memory unit="KiB">262144</memory>
  <memoryBacking>
    <hugepages>
      <page size="2048" unit="KiB"/>
    </hugepages>
    <nosharepages/>
  </memoryBacking>
  <numatune>
    <memory mode="strict" nodeset="0"/>
  </numatune>
  <vcpu placement="static">2</vcpu>
  <iothreads>1</iothreads>
  <cputune>
    <vcpupin vcpu="0" cpuset="2"/>
    <vcpupin vcpu="1" cpuset="3"/>
    <emulatorpin cpuset="0-1"/>
    <iothreadpin iothread="1" cpuset="1"/>
  </cputune>
  <os>
    <type arch="x86_64" machine="pc-q35-7.2">hvm</type>
  </os>
  <features>
    <acpi/>
    <apic/>
    <vmport state="off"/>
  </features>
  <cpu mode="maximum">
    <topology sockets="1" cores="2" threads="1"/>
  </cpu>
  <clock offset="utc"/>
  <on_poweroff>destroy</on_poweroff>
  <on_reboot>restart</on_reboot>
  <on_crash>preserve</on_crash>
  <pm>
    <suspend-to-mem enabled="no"/>
    <suspend-to-disk enabled="no"/>
  </pm>
  <devices>
    <emulator>/usr/bin/qemu-system-x86_64</emulator>
    <controller type="pci" model="pcie-root" index="0"/>
    <controller type="pci" model="pcie-root-port" index="1"/>
    <controller type="pci" model="pcie-root-port" index="2"/>
    <disk type="file" device="disk">
      <driver name="qemu" type="qcow2" cache="none" io="native" discard="unmap" error_policy="stop" rerror_policy="stop" queues="2"/>
      <source file="/var/lib/berth/volumes/0123456789abcdefghjk.qcow2"/>
      <backingStore type="file">
        <format type="qcow2"/>
        <source file="/var/lib/berth/images/0707070707070707070707070707070707070707070707070707070707070707">
          <seclabel model="dac" relabel="no"/>
        </source>
        <backingStore/>
      </backingStore>
      <target dev="vda" bus="virtio"/>
      <serial>0123456789abcdefghjk</serial>
      <boot order="1"/>
    </disk>
    <disk type="file" device="disk">
      <driver name="qemu" type="raw" queues="1"/>
      <source file="/run/berth/0123456789abcdefghjk.seed"/>
      <backingStore/>
      <target dev="vdb" bus="virtio"/>
      <readonly/>
      <serial>seed</serial>
    </disk>
    <controller model="none" type="usb"/>
    <serial type="unix">
      <source mode="connect" path="/run/berth/console/0123456789abcdefghjk.sock">
        <reconnect enabled="yes" timeout="1"/>
      </source>
      <target type="isa-serial" port="0">
        <model name="isa-serial"/>
      </target>
    </serial>
    <channel type="unix">
      <target type="virtio" name="org.qemu.guest_agent.0"/>
    </channel>
    <graphics type="vnc">
      <listen type="socket" socket="/run/berth/0123456789abcdefghjk.vnc"/>
    </graphics>
    <video>
      <model type="vga" vram="16384" heads="1"/>
    </video>
    <rng model="virtio">
      <backend model="random">/dev/urandom</backend>
    </rng>
    <memballoon model="none"/>
    <panic model="isa"/>
  </devices>
  <qemu:capabilities xmlns:qemu="http://libvirt.org/schemas/domain/qemu/1.0">
    <qemu:del capability="thread-context"/>
  </qemu:capabilities>
</domain>
