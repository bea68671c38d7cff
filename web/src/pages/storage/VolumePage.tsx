import { useParams } from "wouter";

import { useRead } from "@/api";
import { type Volume, VolumeService } from "@/gen/berth/v1/volume_pb";
import { bytes, count, sentence } from "@/lib/format";
import { Card, Grid, Labels, Loaded, Page, Properties, Time } from "@/ui";

import { JobProgress } from "../activity/jobs";
import { ActionsMenu, HostLink, VmLink } from "../shared/Listing";
import { useVolumeActions, VolumeBadge } from "./volumeDialogs";

function Details({ volume }: { volume: Volume }) {
  const { meta, spec, job, provenance } = volume;
  return (
    <>
      {job && !job.endedAtMs && (
        <Card title={sentence(job.description)}>
          <JobProgress project={job.meta?.project} uid={job.meta?.uid} />
        </Card>
      )}
      <Grid min={380}>
        <Card title="Volume">
          <Properties
            items={[
              ["Size", bytes(spec?.sizeBytes ?? 0)],
              ["VM", <VmLink key="vm" project={meta?.project} name={volume.vm} />],
              ["Operations", spec?.iopsLimit ? `At most ${count(spec.iopsLimit)} per second` : "No limit"],
              ["Bandwidth", spec?.bandwidthLimitBytes ? `At most ${bytes(spec.bandwidthLimitBytes)}/s` : "No limit"],
              ["Deletion", volume.deleteProtected ? "Protected" : "Allowed"],
              ["Labels", <Labels key="labels" labels={meta?.labels} />],
              ["Created", <Time key="created" ms={meta?.createdAtMs} />],
            ]}
          />
        </Card>
        <Card title="Storage">
          <Properties
            items={[
              ["Pool", volume.pool],
              ["Class", volume.storageClass],
              [
                "Host",
                volume.shared ? (
                  "All hosts of the pool"
                ) : volume.host ? (
                  <HostLink name={volume.host} />
                ) : (
                  "Chosen when a VM first uses it"
                ),
              ],
              volume.device && ["LUN", volume.device],
              spec?.image && ["Image", spec.image],
              provenance && ["Made as", provenance.method + (provenance.reason && `: ${provenance.reason}`)],
            ]}
          />
        </Card>
      </Grid>
    </>
  );
}

export default function VolumePage() {
  const { project = "", name = "" } = useParams();
  const actionsOf = useVolumeActions();
  const query = useRead(VolumeService.method.getVolume, { project, name });
  const volume = query.data?.volume;
  return (
    <Page
      title={name}
      subtitle={`Project ${project}`}
      crumbs={[{ label: "Volumes", href: "/volumes" }]}
      badge={volume && <VolumeBadge volume={volume} />}
      actions={volume && <ActionsMenu items={actionsOf(volume)} />}
    >
      <Loaded query={query}>{() => volume && <Details volume={volume} />}</Loaded>
    </Page>
  );
}
