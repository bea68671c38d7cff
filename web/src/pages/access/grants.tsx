import { useProjects, useRead } from "@/api";
import { type Account, AccountService } from "@/gen/berth/v1/account_pb";
import { SelectField } from "@/ui";

import { named, namesOf } from "../shared/fields";

export interface Grant {
  role: string;
  project: string;
}

export const grantText = ({ role, project }: Grant) => (project ? `${role} in ${project}` : role);
export const rolesOf = (account: Account) => account.grants.map(grantText).join(", ");

export function GrantFields({ grant, change }: { grant: Grant; change: (part: Partial<Grant>) => void }) {
  const roles = namesOf(useRead(AccountService.method.listRoles, {}).data?.roles);
  const projects = useProjects("member.update");
  return (
    <>
      <SelectField
        label="Role"
        options={named(roles)}
        value={grant.role}
        onChange={(role) => change({ role, ...(role.startsWith("cluster-") && { project: "" }) })}
      />
      <SelectField
        label="Where"
        options={[{ value: "", label: "In the whole cluster" }, ...named(projects)]}
        value={grant.project}
        onChange={(project) => change({ project })}
      />
    </>
  );
}
