// The files that a user brings along in `journey.soak.ts`.
import { execFileSync } from "node:child_process";
import { writeFileSync } from "node:fs";
import { join } from "node:path";

import { tinyImage } from "./lab";

const SECTOR = 2048;

/** Its boot sector copies itself to the first disk and resets. From there, it writes `greeting` to the serial port. */
export function installerCd(greeting: string): Buffer {
  const cd = Buffer.alloc(512 * SECTOR);
  const put = (sector: number, at: number, hex: string) =>
    cd.write(hex.replaceAll(" ", ""), sector * SECTOR + at, "hex");
  // ISO 9660 with the number and size of its sectors, and El Torito with its catalog in sector 19.
  cd.write("\x01CD001\x01", 16 * SECTOR);
  put(16, 80, "00020000");
  put(16, 128, "0008");
  cd.write("\x00CD001\x01EL TORITO SPECIFICATION", 17 * SECTOR);
  put(17, 71, "13");
  cd.write("\xffCD001\x01", 18 * SECTOR, "latin1");
  put(19, 0, "01");
  put(19, 28, "aa55 55aa 88 00 0000 00 00 0400 14000000");
  const code = [
    "31c0 8ed8 8ec0 80fa80 7414", // Clears ds and es; skips the next line if booted from the disk.
    "b80103 bb007c b90100 b280 b600 cd13 ea0000ffff", // Writes this sector with int 13h, and resets.
    "be407c b92000 baf803 fc f36e f4 ebfd", // Sends the 32 bytes at offset 64 to port 3f8h, and halts.
  ];
  put(20, 0, code.join(""));
  cd.write(greeting.padEnd(32), 20 * SECTOR + 64);
  put(20, 510, "55aa");
  return cd;
}

const DESCRIPTOR = `<Envelope>
  <References><File id="f1" href="boot.vmdk"/><File id="f2" href="data.vmdk"/></References>
  <DiskSection>
    <Disk diskId="d1" fileRef="f1" capacity="64" capacityAllocationUnits="byte * 2^20"/>
    <Disk diskId="d2" fileRef="f2" capacity="1048576"/>
  </DiskSection>
  <VirtualSystem id="Shop"><VirtualHardwareSection>
    <Item><InstanceID>1</InstanceID><ResourceType>4</ResourceType><VirtualQuantity>256</VirtualQuantity></Item>
    <Item><InstanceID>2</InstanceID><ResourceType>20</ResourceType><ResourceSubType>virtio</ResourceSubType></Item>
    <Item><InstanceID>3</InstanceID><ResourceType>17</ResourceType><Parent>2</Parent><HostResource>ovf:/disk/d1</HostResource></Item>
    <Item><InstanceID>4</InstanceID><ResourceType>17</ResourceType><Parent>2</Parent><HostResource>ovf:/disk/d2</HostResource></Item>
  </VirtualHardwareSection></VirtualSystem>
</Envelope>`;

/** The VM "Shop": the guest `tiny`, and `data.vmdk`, which begins with "second disk". Returns the path. */
export function packOva(dir: string, manifest: string): string {
  const files = { "shop.ovf": DESCRIPTOR, "shop.mf": manifest, "data.raw": "second disk".padEnd(1 << 20, "\0") };
  for (const [name, text] of Object.entries(files)) writeFileSync(join(dir, name), text);
  for (const pair of [
    [tinyImage(), "boot.vmdk"],
    ["data.raw", "data.vmdk"],
  ])
    execFileSync("qemu-img", ["convert", "-O", "vmdk", "-o", "subformat=streamOptimized", ...pair], { cwd: dir });
  execFileSync("tar", ["-cf", "shop.ova", "shop.ovf", "shop.mf", "boot.vmdk", "data.vmdk"], { cwd: dir });
  return join(dir, "shop.ova");
}
