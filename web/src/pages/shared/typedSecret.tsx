// A password or key that is typed into the form of a setting, which itself only names a secret.
import { useState } from "react";

import { ApiError, call, useProjects } from "@/api";
import { randomHex } from "@/api/retry";
import { ProjectService } from "@/gen/berth/v1/project_pb";
import { SecretService } from "@/gen/berth/v1/secret_pb";
import { FieldRow, TextField } from "@/ui";

import { SecretField } from "./fields";

/** A project without members, because whoever may use a secret can read it through a VM. */
const PROJECT = "system-secrets";

async function isCreated(creation: Promise<unknown>): Promise<boolean> {
  try {
    await creation;
    return true;
  } catch (error) {
    if (ApiError.from(error).code === "BE-2001") return false;
    throw error;
  }
}

/** `owner` begins the name of a new secret; `present` is the one that the setting has now, as `PROJECT/NAME`. */
export function useTypedSecret(owner: string, present = "") {
  const [typed, setTyped] = useState("");
  const [chosen, choose] = useState(present);
  const hasProject = useProjects().includes(PROJECT);
  const [suffix] = useState(() => randomHex(6));
  const stem = `${owner.slice(0, 56)}-`;
  // Only a secret that this form has made is overwritten. Any other may have further users.
  const isOwn = present.replace(/[0-9a-f]{6}$/, "") === `${PROJECT}/${stem}`;
  const name = stem + (isOwn ? present.slice(-suffix.length) : suffix);
  return {
    reference: typed ? `${PROJECT}/${name}` : chosen,
    async store(): Promise<void> {
      if (!typed) return;
      if (!hasProject) await isCreated(call(ProjectService.method.createProject, { name: PROJECT }));
      const secret = { project: PROJECT, name, data: new TextEncoder().encode(typed) };
      if (await isCreated(call(SecretService.method.createSecret, secret))) return;
      await call(SecretService.method.updateSecret, secret);
    },
    field: (label: string, hint: string) => (
      <FieldRow>
        <TextField
          type="password"
          autoComplete="new-password"
          label={label}
          hint={typed ? `${hint} It is stored as a secret in the project ${PROJECT}.` : hint}
          value={typed}
          onChange={setTyped}
        />
        {!typed && <SecretField label="Or a stored secret" value={chosen} onChange={choose} />}
      </FieldRow>
    ),
  };
}
