export { call, stream, writeTo } from "./call";
export { ApiError } from "./error";
export { useAction, useRead, useReadAll, useReadPage, useSubmit } from "./hooks";
export type { Can } from "./rights";
export { useCan, useProject, useProjects, useSession } from "./session";
export { perform, type Step, step } from "./steps";
export { useStreamed } from "./useStreamed";
