// What surrounds every page: side bar, the message about the connection, and the router.
import {
  ChevronsUpDown,
  CircleUserRound,
  Compass,
  KeyRound,
  LogOut,
  Menu as MenuIcon,
  Moon,
  Sun,
  SunMoon,
} from "lucide-react";
import { Component, type ReactNode, useEffect, useRef, useState } from "react";
import { Link, Route, Switch, useLocation } from "wouter";

import { useSession } from "@/api";
import { otherOrigins } from "@/api/connection";
import { readFailure } from "@/api/refresh";
import { chosenProject } from "@/api/session";
import { offline } from "@/api/watch";
import { type ProblemCount, Severity } from "@/gen/berth/v1/problem_pb";
import { count, sentence } from "@/lib/format";
import { setSearchParams } from "@/lib/hooks";
import { useStore } from "@/lib/store";
import { useTheme } from "@/lib/theme";
import { logOut } from "@/pages/login/login";
import { LISTS, severityTone, useProblems } from "@/pages/shared/problems";
import { NAVIGATION, ROUTES } from "@/routes";
import { Button, Empty, IconButton, LinkButton, Loading, Menu, Notice, Page, Select, useDialog } from "@/ui";
import { DialogHost } from "@/ui/Dialog";

import "./Frame.css";
import { Logo } from "./Logo";
import { GROUPS, Placeholder } from "./route";
import { Tools } from "./Tools";

const LOADING = <Loading />;

export function Frame() {
  const [path] = useLocation();
  const main = useRef<HTMLElement>(null);
  const dialog = useDialog();
  // On a narrow screen, the side bar is open only on the page on which it was opened.
  const [openOn, setOpenOn] = useState<string>();
  const isOpen = openOn === path;
  const opener = useRef<HTMLButtonElement>(null);
  useEffect(() => {
    if (!isOpen) return undefined;
    const closeOnEscape = ({ key }: KeyboardEvent) => {
      if (key !== "Escape") return;
      setOpenOn(undefined);
      opener.current?.focus();
    };
    window.addEventListener("keydown", closeOnEscape);
    return () => window.removeEventListener("keydown", closeOnEscape);
  }, [isOpen]);

  const shownPath = useRef(path);
  useEffect(() => {
    if (shownPath.current === path) return;
    shownPath.current = path;
    dialog.close();
    main.current?.scrollTo(0, 0);
    // A tab keeps the focus; after any other link, the keyboard continues in the new page.
    if (!main.current?.contains(document.activeElement)) main.current?.focus({ preventScroll: true });
  }, [path, dialog]);

  return (
    <div className="frame" data-open={isOpen || undefined}>
      <header className="top-bar">
        <button type="button" className="skip" onClick={() => main.current?.focus()}>
          Skip to the page
        </button>
        <IconButton
          ref={opener}
          icon={MenuIcon}
          label="Navigation"
          aria-expanded={isOpen}
          onClick={() => setOpenOn(isOpen ? undefined : path)}
        />
        <Link href="/">
          <Logo />
        </Link>
        <Tools />
      </header>
      <SideBar onNavigate={() => setOpenOn(undefined)} />
      <div className="content" onPointerDown={() => setOpenOn(undefined)} onFocus={() => setOpenOn(undefined)}>
        <ConnectionBanner />
        <main ref={main} tabIndex={-1}>
          <PageBoundary path={path}>
            <Placeholder value={LOADING}>
              <Switch>
                {ROUTES.map(({ path: pattern, page }) => (
                  <Route key={pattern} path={pattern} component={page} />
                ))}
                <Route component={NoSuchPage} />
              </Switch>
            </Placeholder>
          </PageBoundary>
        </main>
      </div>
      <DialogHost />
    </div>
  );
}

function SideBar({ onNavigate }: { onNavigate: () => void }) {
  const { account, can, project, projects, seesAllProjects } = useSession();
  const [path, navigate] = useLocation();
  const theme = useTheme();
  const items = NAVIGATION.filter(({ right }) => !right || can(right));
  const current = items
    .filter(({ href }) => path === href || path.startsWith(`${href}/`))
    .toSorted((a, b) => b.href.length - a.href.length)[0];
  const unfolded = current?.under ?? current?.href;
  const shown = items.filter(({ under }) => !under || under === unfolded);
  const urgent = useProblems().data?.counts.filter((kind) => kind.count > 0 && kind.severity !== Severity.INFO) ?? [];
  const problemsAt = (href: string) => {
    const pages = [href, ...items.filter(({ under }) => under === href && under !== unfolded).map((item) => item.href)];
    return urgent.filter(
      ({ objectKind }) => href === "/problems" || pages.some((page) => `${LISTS[objectKind]}/`.startsWith(`${page}/`)),
    );
  };
  const search = project && `?project=${encodeURIComponent(project)}`;

  useEffect(() => chosenProject.set(project), [project]);
  const chooseProject = (name: string) => {
    chosenProject.set(name);
    setSearchParams({ project: name });
  };

  return (
    <nav className="side-bar" aria-label="Main">
      <Select
        label="Project"
        value={project}
        onChange={chooseProject}
        options={[...(seesAllProjects ? [""] : []), ...projects].map((value) => ({
          value,
          label: value || "All projects",
        }))}
      />
      <div className="side-links">
        {GROUPS.map((group) => {
          const members = shown.filter((item) => item.group === group);
          return (
            members.length > 0 && (
              <div key={group} role="group" aria-label={group || undefined}>
                {group && <span aria-hidden>{group}</span>}
                {members.map((item) => (
                  <Link
                    key={item.href}
                    href={item.href + search}
                    aria-current={item === current ? "page" : undefined}
                    data-under={item.under}
                    aria-describedby={problemsAt(item.href).length > 0 ? `problems${item.href}` : undefined}
                    onClick={onNavigate}
                  >
                    <item.icon />
                    {item.label}
                    <ProblemCounter id={`problems${item.href}`} kinds={problemsAt(item.href)} />
                  </Link>
                ))}
              </div>
            )
          );
        })}
      </div>
      <Menu
        label="Account"
        trigger={
          <button type="button" className="account" aria-label={`Account ${account}`}>
            <CircleUserRound />
            <span>{account}</span>
            <ChevronsUpDown />
          </button>
        }
        items={[
          theme.dark
            ? { label: "Light theme", icon: Sun, onSelect: () => theme.choose("light") }
            : { label: "Dark theme", icon: Moon, onSelect: () => theme.choose("dark") },
          theme.choice !== "" && { label: "Theme of the system", icon: SunMoon, onSelect: () => theme.choose("") },
          { label: "My account", icon: CircleUserRound, onSelect: () => navigate("/account") },
          { label: "Sessions", icon: KeyRound, onSelect: () => navigate("/sessions") },
          { label: "Log out", icon: LogOut, onSelect: logOut },
        ]}
      />
    </nav>
  );
}

/** It describes its link, whose name must not change with the number. */
function ProblemCounter({ id, kinds }: { id: string; kinds: readonly ProblemCount[] }) {
  const total = kinds.reduce((sum, kind) => sum + kind.count, 0);
  const tone = severityTone(Math.max(...kinds.map(({ severity }) => severity)));
  return (
    total > 0 && (
      <b id={id} className="counter" data-tone={tone} aria-hidden>
        {count(total)}
        <i className="sr-only">{total === 1 ? " problem" : " problems"}</i>
      </b>
    )
  );
}

function ConnectionBanner() {
  const isOffline = useStore(offline);
  const failure = useStore(readFailure);
  const origins = useStore(otherOrigins);
  if (!isOffline && !failure) return null;
  return (
    <div className="banner" role="status">
      <Notice tone="warn" title={isOffline || !failure ? "No controller answers." : sentence(failure.message)}>
        What you see may be out of date. The console keeps trying.
        {isOffline && origins.length > 0 && " You can also log in at another controller: "}
        {isOffline &&
          origins.map((origin) => (
            <a key={origin} href={origin + location.pathname}>
              {new URL(origin).host}
            </a>
          ))}
      </Notice>
    </div>
  );
}

function NoSuchPage() {
  return (
    <Page title="Page not found">
      <Empty
        icon={Compass}
        title="This address leads nowhere"
        action={<LinkButton href="/">Go to the overview</LinkButton>}
      >
        Check it for typing errors, or choose a page in the side bar.
      </Empty>
    </Page>
  );
}

interface BoundaryState {
  path: string;
  error?: Error | undefined;
}

/** A page that fails leaves the navigation usable. */
class PageBoundary extends Component<{ path: string; children: ReactNode }, BoundaryState> {
  override state: BoundaryState = { path: this.props.path };

  static getDerivedStateFromError(error: Error) {
    return { error };
  }

  static getDerivedStateFromProps({ path }: { path: string }, state: BoundaryState) {
    return path === state.path ? null : { path, error: undefined };
  }

  override render() {
    if (!this.state.error) return this.props.children;
    return (
      <Page title="This page failed">
        <Empty
          title={sentence(this.state.error.message)}
          action={<Button onClick={() => location.reload()}>Reload</Button>}
        >
          The controller may have been updated or stopped since you opened the console. Reloading changes nothing in the
          cluster.
        </Empty>
      </Page>
    );
  }
}
