import { Cloud, Disc3, Download, Upload } from "lucide-react";

import { useCan, useReadAll } from "@/api";
import { type Image, ImageService } from "@/gen/berth/v1/image_pb";
import { bytes, sentence } from "@/lib/format";
import { path } from "@/lib/paths";
import { Button, Card, Empty, Labels, Page, Row } from "@/ui";

import { JobProgress } from "../activity/jobs";
import { useOpener } from "../shared/Change";
import { CREATED, Listing, nameColumn, numberColumn, textColumn } from "../shared/Listing";
import { CloudImage } from "./CloudImage";
import { DeleteImage, ImportImage, UploadImage, UploadProgress } from "./dialogs";
import { kindOf } from "./kind";
import { mayChangeImage, ownerOf } from "./owner";
import { ImageBadge, isImporting, isUploading, verifiedCopies } from "./status";
import { useUploads } from "./uploads";

function Detail({ image }: { image: Image }) {
  if (isImporting(image)) return <JobProgress project="" uid={image.importJob?.meta?.uid} />;
  if (!image.spec) return sentence(image.importJob?.failure ?? "");
  return <Labels labels={image.meta?.labels} />;
}

export default function ImagesPage() {
  const [opener, uploads] = [useOpener(), useUploads()];
  const can = useCan();
  const mayImport = can("image.update", "") || can("volume.create");
  const query = useReadAll(ImageService.method.listImages, { includeUnfinished: true }, (page) => page.images);
  const actions = mayImport && (
    <Row>
      <Button icon={Cloud} onClick={opener(CloudImage, {})}>
        Get a cloud image
      </Button>{" "}
      <Button icon={Upload} onClick={opener(UploadImage, {})}>
        Upload
      </Button>
      <Button icon={Download} variant="primary" onClick={opener(ImportImage, {})}>
        Import
      </Button>
    </Row>
  );
  return (
    <Page
      fill
      title="Images"
      subtitle="Disks from which VMs and volumes are made, for all projects or for one."
      actions={actions}
    >
      {uploads.map((upload) => (
        <Card
          key={upload.name}
          title={upload.name}
          description="Keep this tab open. You can go to other pages."
          actions={<Button onClick={upload.stop}>Pause</Button>}
        >
          <UploadProgress upload={upload} />
        </Card>
      ))}
      <Listing
        label="Images"
        query={query}
        columns={[
          nameColumn((image: Image) => path("images", image.meta?.name)),
          { key: "state", header: "State", width: 130, cell: (image) => <ImageBadge image={image} /> },
          textColumn("Kind", (image: Image) => ({ cd: "CD", disk: "Disk", unknown: "" })[kindOf(image) ?? "unknown"], {
            width: 76,
          }),
          textColumn("Available to", (image: Image) => ownerOf(image) || "All projects"),
          { key: "detail", header: "Details", grow: 2.5, cell: (image) => <Detail image={image} /> },
          numberColumn("Disk size", (image: Image) => image.spec?.virtualSizeBytes, bytes),
          numberColumn("On hosts", verifiedCopies),
          CREATED,
        ]}
        rowActions={(image) => [
          mayChangeImage(can, "volume.create", image) &&
            isUploading(image) &&
            !uploads.some(({ name }) => name === image.meta?.name) && {
              label: "Resume upload…",
              onSelect: opener(UploadImage, { image }),
            },
          mayChangeImage(can, "volume.delete", image) && {
            label: image.spec ? "Delete…" : "Discard…",
            danger: true,
            onSelect: opener(DeleteImage, { image }),
          },
        ]}
        empty={
          <Empty icon={Disc3} title="No images" action={actions}>
            {mayImport
              ? "Import the cloud image of a distribution from its URL, or upload a disk or an ISO file."
              : "Ask an operator of the cluster to import one."}
          </Empty>
        }
      />
    </Page>
  );
}
