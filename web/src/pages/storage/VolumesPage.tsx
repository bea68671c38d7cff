import { HardDrive, Plus } from "lucide-react";

import { useCan, useProject } from "@/api";
import { type Volume, VolumeService } from "@/gen/berth/v1/volume_pb";
import { bytes } from "@/lib/format";
import { objectPath } from "@/lib/paths";
import { Button, Empty, Page } from "@/ui";

import { useOpener } from "../shared/Change";
import {
  CREATED,
  HostLink,
  Listing,
  nameColumn,
  numberColumn,
  textColumn,
  useProjectColumn,
  VmLink,
} from "../shared/Listing";
import { usePages } from "../shared/paging";
import { CreateVolume, useVolumeActions, VolumeBadge } from "./volumeDialogs";

export default function VolumesPage() {
  const [can, opener, projectColumn, actionsOf] = [useCan(), useOpener(), useProjectColumn(), useVolumeActions()];
  const pages = usePages(VolumeService.method.listVolumes, { project: useProject() }, (page) => page.volumes);
  const create = can("volume.create") && (
    <Button variant="primary" icon={Plus} onClick={opener(CreateVolume, {})}>
      Create volume
    </Button>
  );
  return (
    <Page
      fill
      title="Volumes"
      subtitle="Disks that exist independently of VMs. Boot disks are on the pages of their VMs."
      actions={create}
    >
      <Listing
        label="Volumes"
        {...pages}
        columns={[
          nameColumn((volume: Volume) => objectPath("volumes", volume.meta)),
          projectColumn,
          {
            key: "state",
            header: "State",
            width: 120,
            cell: (volume) => <VolumeBadge volume={volume} />,
            sort: (volume) => volume.phase,
          },
          {
            key: "vm",
            header: "VM",
            cell: (volume) => <VmLink project={volume.meta?.project} name={volume.vm} />,
            sort: (volume) => volume.vm,
          },
          textColumn("Pool", (volume: Volume) => volume.pool),
          {
            key: "host",
            header: "Host",
            optional: true,
            cell: (volume) => (volume.shared ? "Shared" : <HostLink name={volume.host} />),
            sort: (volume) => volume.host,
          },
          numberColumn("Size", (volume: Volume) => volume.spec?.sizeBytes, bytes),
          CREATED,
        ]}
        rowActions={actionsOf}
        empty={
          <Empty icon={HardDrive} title="No volumes" action={create}>
            A volume keeps its data when its VM is deleted. Attach it on the page of a VM.
          </Empty>
        }
      />
    </Page>
  );
}
