import { RefreshCw } from "lucide-react";
import { useEffect, useState } from "react";
import { Link } from "wouter";

import { ApiError } from "@/api";
import { send } from "@/api/call";
import { AccessService } from "@/gen/berth/v1/access_pb";
import type { Vm } from "@/gen/berth/v1/vm_pb";
import { vmPath } from "@/lib/paths";
import { Card, IconButton } from "@/ui";

import { refOf, type VmRef } from "./vm";

/** Each picture is an entry in the access log, so a new one is taken only when asked for. */
export function Preview({ vm }: { vm: Vm }) {
  const [taken, setTaken] = useState(0);
  return (
    <Card
      title="Preview"
      actions={<IconButton small icon={RefreshCw} label="Renew the preview" onClick={() => setTaken(taken + 1)} />}
    >
      <Picture key={taken} {...refOf(vm)} />
    </Card>
  );
}

function Picture({ project, name, uid }: VmRef) {
  const [picture, setPicture] = useState<string | ApiError>();
  useEffect(() => {
    const shown = new AbortController();
    const { signal } = shown;
    const operation = { operation: { case: "screenshot", value: {} } } as const;
    send("once", AccessService.method.operate, { project, name, expectedUid: uid, operation }, { signal }).then(
      ({ result }) => {
        if (result.case !== "screenshot" || signal.aborted) return;
        const url = URL.createObjectURL(new Blob([result.value.png.slice()], { type: "image/png" }));
        signal.addEventListener("abort", () => URL.revokeObjectURL(url));
        setPicture(url);
      },
      (error: unknown) => signal.aborted || setPicture(ApiError.from(error)),
    );
    return () => shown.abort();
  }, [project, name, uid]);
  if (picture instanceof ApiError) return <p className="muted">No picture: {picture.message}.</p>;
  return (
    <Link className="vm-preview" href={vmPath(project, name, "screen")} aria-label="Open the screen">
      {picture && <img src={picture} alt="" />}
    </Link>
  );
}
