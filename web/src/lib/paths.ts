// The URLs of objects. Names are encoded, because the address bar can supply any text.

export function path(...parts: (string | undefined)[]): string {
  return parts.map((part) => (part ? `/${encodeURIComponent(part)}` : "")).join("");
}

export function vmPath(project: string, name: string, tab?: string): string {
  return path("vms", project, name, tab);
}

export function hostPath(name: string, tab?: string): string {
  return path("hosts", name, tab);
}

/** The page of an object that belongs to a project. */
export function objectPath(
  kind: "volumes" | "networks" | "load-balancers" | "kube",
  meta: { project: string; name: string } | undefined,
  tab?: string,
): string {
  return path(kind, meta?.project, meta?.name, tab);
}
