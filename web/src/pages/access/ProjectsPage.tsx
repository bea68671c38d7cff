import { Plus } from "lucide-react";

import { useCan } from "@/api";
import { type Project, ProjectService } from "@/gen/berth/v1/project_pb";
import { path } from "@/lib/paths";
import { Button, type Column, Labels, Page } from "@/ui";

import { useOpener } from "../shared/Change";
import { Listing, nameColumn } from "../shared/Listing";
import { usePages } from "../shared/paging";
import { CreateProject, useProjectActions } from "./projectDialogs";
import { RESOURCES, Use } from "./quota";

const USES = RESOURCES.filter(({ key }) => ["vms", "cpus", "memory", "storage"].includes(key)).map(
  (resource): Column<Project> => ({
    key: resource.key,
    header: resource.label,
    grow: resource.isSize ? 1.8 : 1.3,
    cell: (project) => <Use project={project} resource={resource} />,
    sort: (project) => project.usage[resource.key] ?? 0n,
  }),
);

export default function ProjectsPage() {
  const [can, opener] = [useCan(), useOpener()];
  const pages = usePages(ProjectService.method.listProjects, {}, (page) => page.projects);
  return (
    <Page
      fill
      title="Projects"
      subtitle="Each has its own VMs, volumes and networks, and may have a quota."
      actions={
        can("project.create", "") && (
          <Button variant="primary" icon={Plus} onClick={opener(CreateProject, {})}>
            Create project
          </Button>
        )
      }
    >
      <Listing
        label="Projects"
        {...pages}
        columns={[
          nameColumn((project: Project) => path("projects", project.meta?.name)),
          ...USES,
          {
            key: "labels",
            header: "Labels",
            optional: true,
            cell: (project) => <Labels labels={project.meta?.labels} />,
          },
        ]}
        rowActions={useProjectActions()}
        empty="Your account has a role in no project"
      />
    </Page>
  );
}
