import { ArrowUp, Download, File, Folder } from "lucide-react";
import { useCallback, useEffect, useRef, useState } from "react";

import { stream, useAction, useStreamed } from "@/api";
import { type BackupFile, type Snapshot, SnapshotService } from "@/gen/berth/v1/snapshot_pb";
import { bytes, count, dateTime } from "@/lib/format";
import { Button, Dialog, Empty, ErrorNotice, Loading, Notice, Progress, Stack, Table } from "@/ui";

import type { Closable } from "../shared/Change";
import { MAX_HELD_BYTES, saveDisk } from "./saveDisk";

const SLASH = 0x2f;

/** Names stay bytes, because a guest's need not be UTF-8. */
const pathOf = (names: Uint8Array[]) => Uint8Array.from(names.flatMap((name) => [SLASH, ...name]));
const textOf = (name: Uint8Array | undefined) => new TextDecoder().decode(name);

export function BackupFiles({ snapshot, onClose }: Closable & { snapshot: Snapshot }) {
  const { project = "", name = "" } = snapshot.meta ?? {};
  const [place, setPlace] = useState<Uint8Array[]>([]);
  const [progress, setProgress] = useState<{ label: string; value: number }>();
  const open = useCallback(
    (signal: AbortSignal) =>
      stream(SnapshotService.method.listBackupFiles, { project, name, path: pathOf(place) }, { signal }),
    [project, name, place],
  );
  const { messages, error } = useStreamed(open);
  const [listing, run] = [messages?.at(-1), useAction()];
  const saving = useRef<AbortController>(undefined);
  useEffect(() => () => saving.current?.abort(), []);

  /** Without a file, it saves this directory. */
  const save = (file?: BackupFile) => {
    const names = file && listing?.directory ? [...place, file.name] : place;
    const label = textOf(names.at(-1)) + (file ? "" : ".tar");
    void run(`Downloaded ${label}`, async () => {
      const mayBeLarge = !file || file.sizeBytes > MAX_HELD_BYTES;
      const folder = mayBeLarge ? await window.showDirectoryPicker?.({ mode: "readwrite" }) : undefined;
      saving.current = new AbortController();
      const report = (done: number, total: number) => setProgress({ label, value: done / total });
      await saveDisk({ project, name, path: pathOf(names) }, label, folder, saving.current.signal, report).finally(() =>
        setProgress(undefined),
      );
    });
  };
  const nameCell = (file: BackupFile) => {
    const isFile = file.kind === "file" || !listing?.directory;
    return (
      <Button
        variant="ghost"
        small
        icon={isFile ? File : Folder}
        disabled={file.kind === "other" || (isFile && !!progress)}
        onClick={() => (isFile ? save(file) : setPlace([...place, file.name]))}
      >
        {textOf(file.name)}
      </Button>
    );
  };
  const footer = (
    <>
      <Button icon={ArrowUp} disabled={place.length === 0} onClick={() => setPlace(place.slice(0, -1))}>
        Up
      </Button>
      <Button icon={Download} disabled={place.length === 0 || !listing?.directory || !!progress} onClick={() => save()}>
        Download this directory
      </Button>
    </>
  );
  return (
    <Dialog wide title={`Files in ${name}: ${textOf(pathOf(place)) || "/"}`} footer={footer} onClose={onClose}>
      <Stack>
        <ErrorNotice error={error} />
        {progress && <Progress {...progress} />}
        {!listing && !error && <Loading text="A host is reading the disks…" />}
        {!!listing?.omitted && (
          <Notice>{count(listing.omitted)} more entries are only in a download of this directory.</Notice>
        )}
        {listing && (
          <Table
            label="Files"
            rows={listing.entries}
            rowKey={(file) => file.name.join()}
            empty={
              <Empty title={place.length > 0 ? "This directory is empty" : "The disks have no known file system"} />
            }
            columns={[
              { key: "name", header: "Name", grow: 2, cell: nameCell },
              {
                key: "size",
                header: "Size",
                width: 100,
                align: "end",
                cell: (file) => file.kind.startsWith("file") && bytes(file.sizeBytes),
              },
              {
                key: "detail",
                header: place.length > 0 ? "Changed" : "Type",
                width: 200,
                cell: (file) => file.detail || dateTime(file.modifiedAtMs),
              },
            ]}
          />
        )}
      </Stack>
    </Dialog>
  );
}
