import { QueryClientProvider } from "@tanstack/react-query";
import { Activity, type ReactNode, useEffect, useMemo } from "react";
import { useLocation, useSearchParams } from "wouter";

import { useRead } from "@/api";
import { otherOrigins, token } from "@/api/connection";
import { queryClient, startRefreshing } from "@/api/refresh";
import { rightsOf } from "@/api/rights";
import { chosenProject, SessionContext } from "@/api/session";
import { watch } from "@/api/watch";
import { BrowseService } from "@/gen/berth/v1/browse_pb";
import { ObjectKind } from "@/gen/berth/v1/history_pb";
import { ProjectService } from "@/gen/berth/v1/project_pb";
import { LoginService } from "@/gen/berth/v1/session_pb";
import { useStore } from "@/lib/store";
import { LoginPage } from "@/pages/login/LoginPage";
import { ErrorState, Loading } from "@/ui";
import { Toasts } from "@/ui/Toasts";

import { pagesKey, pagesOwner } from "./drafts";
import { Frame } from "./Frame";
import { preloadPages } from "./route";

/** Long enough for the first page to have the network and the CPU to itself. */
const PRELOAD_AFTER_MS = 3000;

export function App() {
  const sessionToken = useStore(token);
  const [path] = useLocation();
  const [key, owner] = [useStore(pagesKey), useStore(pagesOwner)];
  const isLoggedIn = sessionToken !== "" && !path.startsWith("/login");
  const hasDraft = sessionToken === "" && owner !== "";
  return (
    <QueryClientProvider client={queryClient}>
      {!isLoggedIn && <LoginPage draftOf={hasDraft ? owner : undefined} />}
      {(isLoggedIn || hasDraft) && (
        <Activity key={key} mode={isLoggedIn ? "visible" : "hidden"}>
          <SessionProvider>
            <Frame />
          </SessionProvider>
        </Activity>
      )}
      <Toasts />
    </QueryClientProvider>
  );
}

function SessionProvider({ children }: { children: ReactNode }) {
  useEffect(() => {
    const ended = new AbortController();
    void watch(ended.signal);
    const stopRefreshing = startRefreshing();
    const preload = setTimeout(() => void preloadPages(), PRELOAD_AFTER_MS);
    return () => {
      ended.abort();
      stopRefreshing();
      clearTimeout(preload);
    };
  }, []);

  const origins = useRead(LoginService.method.getLoginOptions, {}, { watch: false, everyMs: 300_000 }).data?.origins;
  useEffect(() => {
    if (origins) otherOrigins.set(origins.filter((origin) => origin !== location.origin));
  }, [origins]);

  const rights = useRead(BrowseService.method.getRights, {}, { watch: false });
  const listed = useRead(ProjectService.method.listProjects, {}, { kinds: [ObjectKind.PROJECT] });
  const [params] = useSearchParams();
  const saved = useStore(chosenProject);
  const wanted = params.get("project") ?? saved;

  const session = useMemo(() => {
    if (!rights.data || listed.isPending) return undefined;
    const names = [
      ...(listed.data?.projects.map(({ meta }) => meta?.name ?? "") ?? []),
      ...rights.data.projects.map((own) => own.project),
    ];
    const projects = [...new Set(names)].toSorted();
    // Some lists refuse "all projects" to an account without rights in the whole cluster.
    const fallback = rights.data.everywhere.length === 0 ? (projects[0] ?? "") : "";
    return {
      account: rights.data.actor.replace(/^.*\//, ""),
      can: rightsOf(rights.data),
      seesAllProjects: fallback === "",
      projects,
      project: projects.includes(wanted) ? wanted : fallback,
    };
  }, [rights.data, listed.data, listed.isPending, wanted]);

  useEffect(() => {
    if (session) pagesOwner.set(session.account);
  }, [session]);

  if (session) return <SessionContext value={session}>{children}</SessionContext>;
  return <main>{rights.error ? <ErrorState error={rights.error} retry={rights.refetch} /> : <Loading />}</main>;
}
