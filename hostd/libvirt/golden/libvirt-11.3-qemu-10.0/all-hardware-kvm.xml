<domain type="kvm">
  <name>berth-0123456789abcdefghjk</name>
  <uuid>b011f958-1feb-8ac0-adb4-f9431886e58f</uuid>
  <genid>ead41c49-093c-8693-871a-70754e982970</genid>
  <title>default/web-1</title>
  <metadata>
    <berth:vm xmlns:berth="https://berth.dev/domain/1" cluster="lab" uid="0123456789abcdefghjk" project="default" name="web-1" incarnation="1" epoch="42" restarts="3"/>
  </metadata>
  <memory unit="KiB">2097152</memory>
  <memoryBacking>
    <hugepages>
      <page size="2048" unit="KiB"/>
    </hugepages>
    <nosharepages/>
  </memoryBacking>
  <numatune>
    <memory mode="strict" nodeset="0"/>
  </numatune>
  <vcpu placement="static">4</vcpu>
  <iothreads>2</iothreads>
  <cputune>
    <vcpupin vcpu="0" cpuset="4"/>
    <vcpupin vcpu="1" cpuset="5"/>
    <vcpupin vcpu="2" cpuset="6"/>
    <vcpupin vcpu="3" cpuset="7"/>
    <emulatorpin cpuset="0-1"/>
    <iothreadpin iothread="1" cpuset="1"/>
    <iothreadpin iothread="2" cpuset="1"/>
    <vcpusched vcpus="0-3" scheduler="fifo" priority="1"/>
  </cputune>
  <os>
    <type arch="x86_64" machine="pc-q35-10.0">hvm</type>
  </os>
  <features>
    <acpi/>
    <apic/>
    <kvm>
      <hint-dedicated state="on"/>
    </kvm>
    <hyperv mode="custom">
      <relaxed state="on"/>
      <spinlocks state="on" retries="8191"/>
    </hyperv>
    <vmport state="off"/>
  </features>
  <cpu mode="host-passthrough" check="none" migratable="on">
    <topology sockets="1" cores="4" threads="1"/>
  </cpu>
  <clock offset="localtime">
    <timer name="rtc" tickpolicy="catchup"/>
    <timer name="pit" tickpolicy="delay"/>
    <timer name="hpet" present="no"/>
    <timer name="hypervclock" present="yes"/>
  </clock>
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
      <driver name="qemu" type="qcow2" cache="none" io="native" discard="unmap" error_policy="stop" rerror_policy="stop"/>
      <source file="/var/lib/berth/volumes/0123456789abcdefghjk.qcow2"/>
      <backingStore type="file">
        <format type="qcow2"/>
        <source file="/var/lib/berth/images/0707070707070707070707070707070707070707070707070707070707070707">
          <seclabel model="dac" relabel="no"/>
        </source>
        <backingStore/>
      </backingStore>
      <target dev="sdf" bus="sata"/>
      <serial>ROOT-1</serial>
      <alias name="ua-boot-0123456789abcdefghjk"/>
      <boot order="2"/>
    </disk>
    <disk type="file" device="cdrom">
      <driver name="qemu" type="raw"/>
      <source file="/run/berth/0123456789abcdefghjk.seed"/>
      <backingStore/>
      <target dev="sda" bus="sata"/>
      <readonly/>
    </disk>
    <disk type="file" device="cdrom">
      <driver name="qemu" type="raw"/>
      <target dev="sdb" bus="sata"/>
      <readonly/>
    </disk>
    <disk type="file" device="cdrom">
      <driver name="qemu" type="raw"/>
      <source file="/var/lib/berth/images/0707070707070707070707070707070707070707070707070707070707070707">
        <seclabel model="dac" relabel="no"/>
      </source>
      <backingStore/>
      <target dev="sdc" bus="sata"/>
      <readonly/>
      <boot order="1"/>
    </disk>
    <disk type="file" device="disk">
      <driver name="qemu" type="raw" queues="1"/>
      <source file="/run/berth/seeds/files-0"/>
      <backingStore/>
      <target dev="vdc" bus="virtio"/>
      <readonly/>
      <serial>settings</serial>
    </disk>
    <disk type="file" device="cdrom">
      <driver name="qemu" type="raw"/>
      <source file="/run/berth/seeds/files-1"/>
      <backingStore/>
      <target dev="sdg" bus="sata"/>
      <readonly/>
    </disk>
    <interface type="ethernet">
      <mac address="52:54:00:80:01:02"/>
      <target dev="bt-cdefghjk.0" managed="no"/>
      <model type="e1000e"/>
      <alias name="ua-nic-525400800102"/>
      <rom enabled="no"/>
      <acpi index="1"/>
    </interface>
    <interface type="ethernet">
      <mac address="52:54:00:80:02:02"/>
      <target dev="bt-cdefghjk.3" managed="no"/>
      <model type="e1000e"/>
      <alias name="ua-nic-525400800202"/>
      <rom enabled="no"/>
      <acpi index="4"/>
    </interface>
    <controller type="scsi" index="0" model="virtio-scsi"/>
    <disk type="file" device="disk">
      <driver name="qemu" type="qcow2" cache="none" io="native" discard="unmap" error_policy="stop" rerror_policy="stop" iothread="2" queues="4"/>
      <source file="/volumes/1"/>
      <backingStore/>
      <target dev="vdd" bus="virtio"/>
      <serial>same</serial>
      <alias name="ua-vol-0000000000000c000001"/>
    </disk>
    <disk type="file" device="disk">
      <driver name="qemu" type="qcow2" cache="none" io="native" discard="unmap" error_policy="stop" rerror_policy="stop"/>
      <source file="/volumes/2"/>
      <backingStore/>
      <target dev="sdh" bus="scsi"/>
      <serial>same</serial>
      <alias name="ua-vol-0000000000000c000002"/>
      <address type="drive" controller="0" unit="7"/>
    </disk>
    <disk type="file" device="disk">
      <driver name="qemu" type="qcow2" cache="none" io="native" discard="unmap" error_policy="stop" rerror_policy="stop"/>
      <source file="/volumes/3"/>
      <backingStore/>
      <target dev="sdi" bus="sata"/>
      <serial>same</serial>
      <alias name="ua-vol-0000000000000c000003"/>
    </disk>
    <controller model="qemu-xhci" type="usb"/>
    <input type="tablet" bus="usb"/>
    <watchdog model="i6300esb" action="poweroff"/>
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
      <model type="virtio" heads="1"/>
    </video>
    <rng model="virtio">
      <backend model="random">/dev/urandom</backend>
    </rng>
    <memballoon model="none"/>
    <panic model="isa"/>
  </devices>
</domain>
