import { useParams } from "wouter";

import { useCan, useRead } from "@/api";
import { type Image, ImageService } from "@/gen/berth/v1/image_pb";
import { bytes, sentence } from "@/lib/format";
import { Badge, Button, Card, Empty, Labels, LinkButton, Loaded, Notice, Page, Properties, Table, Time } from "@/ui";

import { JobProgress } from "../activity/jobs";
import { useOpener } from "../shared/Change";
import { HostLink } from "../shared/Listing";
import { DeleteImage, RefreshImage, UploadImage } from "./dialogs";
import { mayChangeImage, ownerOf } from "./owner";
import { canRefresh, ImageBadge, isImporting, isUploading } from "./status";

function Details({ image }: { image: Image }) {
  const { meta, spec, importJob } = image;
  const origin = importJob?.imageImport;
  return (
    <>
      {importJob?.failure && (
        <Notice tone="bad" title={spec ? "The refresh failed" : "The import failed"}>
          {sentence(importJob.failure)}
        </Notice>
      )}
      {isImporting(image) && (
        <Card title="Import">
          <JobProgress project="" uid={importJob?.meta?.uid} />
        </Card>
      )}
      <Card title="Image">
        <Properties
          items={[
            ["Available to", ownerOf(image) ? `Project ${ownerOf(image)}` : "All projects"],
            spec && ["Disk size", bytes(spec.virtualSizeBytes)],
            spec && ["SHA-256", <code key="sum">{spec.sha256}</code>],
            origin && ["Source", origin.source],
            origin?.sourceFormat && ["Received as", `${origin.sourceFormat}, ${bytes(origin.sourceSizeBytes)}`],
            origin && ["Expected checksum", origin.expectedChecksum && <code>{origin.expectedChecksum}</code>],
            ["Labels", <Labels key="labels" labels={meta?.labels} />],
            ["Created", <Time key="created" ms={meta?.createdAtMs} />],
          ]}
        />
      </Card>
      <Card flush title="Copies" description="A host that lacks the file fetches it from one that has it.">
        <Table
          label="Copies"
          rows={image.copies}
          rowKey={(copy) => copy.host}
          columns={[
            { key: "host", header: "Host", cell: (copy) => <HostLink name={copy.host} /> },
            {
              key: "check",
              header: "Check",
              grow: 3,
              cell: ({ found }) =>
                found?.found.case === "refused" ? `Refused: ${found.found.value}` : <Badge tone="good">Verified</Badge>,
            },
          ]}
          empty={<Empty title="No host has the file">VMs with this image wait until one has it.</Empty>}
        />
      </Card>
    </>
  );
}

export default function ImagePage() {
  const { name = "" } = useParams();
  const [can, opener] = [useCan(), useOpener()];
  const query = useRead(ImageService.method.getImage, { name });
  const image = query.data?.image;
  const may = (right: string) => !!image && mayChangeImage(can, right, image);
  return (
    <Page
      title={name}
      crumbs={[{ label: "Images", href: "/images" }]}
      badge={image && <ImageBadge image={image} />}
      actions={
        image && (
          <>
            {may("volume.delete") && (
              <Button onClick={opener(DeleteImage, { image })}>{image.spec ? "Delete" : "Discard"}</Button>
            )}
            {may("volume.update") && canRefresh(image) && (
              <Button onClick={opener(RefreshImage, { image })}>Refresh</Button>
            )}
            {may("volume.create") && isUploading(image) && (
              <Button variant="primary" onClick={opener(UploadImage, { image })}>
                Resume upload
              </Button>
            )}
            {image.spec && can("vm.create") && (
              <LinkButton variant="primary" href={`/vms/new?image=${encodeURIComponent(name)}`}>
                Create VM
              </LinkButton>
            )}
          </>
        )
      }
    >
      <Loaded query={query}>{() => image && <Details image={image} />}</Loaded>
    </Page>
  );
}
