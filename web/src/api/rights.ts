import type { GetRightsResponse } from "@/gen/berth/v1/browse_pb";

/** Without a project: in any project. With an empty one: in the whole cluster. */
export type Can = (right: string, project?: string) => boolean;

/** Rights only decide what is offered. The controller checks every request. */
export function rightsOf({ everywhere, projects }: Pick<GetRightsResponse, "everywhere" | "projects">): Can {
  return (right, project) =>
    everywhere.includes(right) ||
    projects.some((own) => (project === undefined || own.project === project) && own.rights.includes(right));
}
