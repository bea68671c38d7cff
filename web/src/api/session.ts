// Who is logged in, what they may do, and the project that they look at.
import { createContext, use } from "react";

import { createSavedStore } from "@/lib/store";

import type { Can } from "./rights";

export interface Session {
  account: string;
  can: Can;
  /** The projects that the account can see. */
  projects: readonly string[];
  /** Whether "all projects" can be chosen. */
  seesAllProjects: boolean;
  /** The chosen project; empty means all. */
  project: string;
}

export const SessionContext = createContext<Session | undefined>(undefined);

/** Remembered for the next visit. The parameter `project` of a URL replaces it. */
export const chosenProject = createSavedStore("berth.project");

export function useSession(): Session {
  const session = use(SessionContext);
  if (!session) throw new Error("this page needs a session");
  return session;
}

export function useCan(): Can {
  return useSession().can;
}

export function useProject(): string {
  return useSession().project;
}

/** The names of the projects, or of those in which the account has a right. */
export function useProjects(right?: string): string[] {
  const { projects, can } = useSession();
  return projects.filter((project) => right === undefined || can(right, project));
}
