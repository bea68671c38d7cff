// Choices that several forms for VMs have.
import { useRead, useReadAll } from "@/api";
import { NetworkService } from "@/gen/berth/v1/network_pb";
import { PoolService } from "@/gen/berth/v1/pool_pb";
import { SelectField } from "@/ui";

import { NO_NETWORK } from "./createForm";
import { byName } from "./vm";

interface Bound {
  value: string;
  onChange: (value: string) => void;
}

export function ClassField({ unset = "Default", ...bound }: Bound & { unset?: string }) {
  const classes = useRead(PoolService.method.listStorageClasses, {}, { watch: false }).data?.storageClasses;
  return <SelectField label="Storage class" options={[{ value: "", label: unset }, ...byName(classes)]} {...bound} />;
}

export function NetworkField({
  project,
  orNone,
  ...field
}: Bound & { label: string; project: string; orNone?: boolean }) {
  const networks = useReadAll(NetworkService.method.listNetworks, { project }, (page) => page.networks).data;
  // The default network is created with its first NIC.
  const options = [
    { value: "default", label: "default" },
    ...byName(networks).filter(({ value }) => value !== "default"),
  ];
  return <SelectField options={orNone ? [...options, { value: NO_NETWORK, label: "None" }] : options} {...field} />;
}
