import type { LucideIcon } from "lucide-react";
import { type ComponentType, lazy } from "react";

export interface Route {
  /** A pattern of wouter, such as "/hosts/:name/:tab?". The first that matches wins. */
  path: string;
  page: ComponentType;
}

export const GROUPS = ["", "Compute", "Storage", "Network", "Cluster", "Access"] as const;

export interface NavigationItem {
  group: (typeof GROUPS)[number];
  label: string;
  href: string;
  icon: LucideIcon;
  /** Shown only to accounts that have this right somewhere. */
  right?: string;
}

const loaders: (() => Promise<unknown>)[] = [];

/** A component whose script is loaded when it is first shown, or by `preloadPages`. */
export function page<P extends object>(load: () => Promise<{ default: ComponentType<P> }>): ComponentType<P> {
  loaders.push(load);
  return lazy(load) as ComponentType<P>;
}

/** Scripts come only from the page's own controller, so all are loaded while that still answers. */
export async function preloadPages(): Promise<void> {
  // Modules add their own lazy parts while this runs.
  for (const load of loaders) await load().catch(() => undefined);
}
