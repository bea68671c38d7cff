import type { LucideIcon } from "lucide-react";
import { type ComponentType, createElement, lazy, useState } from "react";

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
  let loaded: ComponentType<P> | undefined;
  const remember = async () => {
    const module = await load();
    loaded = module.default;
    return module;
  };
  loaders.push(remember);
  const later = lazy(remember) as ComponentType<P>;
  return function Lazy(props: P) {
    // A lazy component suspends even if its script is there, and React then shows "Loading" for at least 300 ms.
    const [component] = useState(() => loaded ?? later);
    return createElement(component, props);
  };
}

/** Scripts come only from the page's own controller, so all are loaded while that still answers. */
export async function preloadPages(): Promise<void> {
  // Modules add their own lazy parts while this runs.
  for (const load of loaders) await load().catch(() => undefined);
  performance.mark("pages-loaded");
}
