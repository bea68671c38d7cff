import type { LucideIcon } from "lucide-react";
import { type ComponentType, createContext, createElement, type ReactNode, use, useEffect, useState } from "react";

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
  /** The entry below which it unfolds, so that the side bar fits a height of 900 pixels. */
  under?: string;
}

/** What is shown until the script of a page has arrived. */
export const Placeholder = createContext<ReactNode>(null);

const loaders: (() => Promise<unknown>)[] = [];

/**
 * A component whose script is loaded when it is first shown, or by `preloadPages`. With React's `lazy`, "Loading" would
 * stay for at least 300 ms, which is longer than the script and the first answer take together.
 */
export function page<P extends object>(load: () => Promise<{ default: ComponentType<P> }>): ComponentType<P> {
  let loaded: ComponentType<P> | undefined;
  const remember = async () => {
    loaded = (await load()).default;
    return loaded;
  };
  loaders.push(remember);
  return function Lazy(props: P) {
    const [state, setState] = useState<{ component?: ComponentType<P> | undefined; error?: unknown }>({
      component: loaded,
    });
    useEffect(() => {
      if (state.component) return;
      remember().then(
        (component) => setState({ component }),
        (error: unknown) => setState({ error }),
      );
    }, [state.component]);
    if (state.error) throw state.error;
    return state.component ? createElement(state.component, props) : use(Placeholder);
  };
}

/** Scripts come only from the page's own controller, so all are loaded while that still answers. */
export async function preloadPages(): Promise<void> {
  // Modules add their own lazy parts while this runs.
  for (const load of loaders) await load().catch(() => undefined);
  performance.mark("pages-loaded");
}
