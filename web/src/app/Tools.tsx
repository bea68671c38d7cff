// What every page has beside the logo: the search and the running tasks.
import { ListChecks, Search } from "lucide-react";
import { useEffect } from "react";

import { useProject, useRead } from "@/api";
import { BrowseService } from "@/gen/berth/v1/browse_pb";
import { ObjectKind } from "@/gen/berth/v1/history_pb";
import { IconButton } from "@/ui";
import { dialogs } from "@/ui/Dialog";

import { page } from "./route";

const SearchDialog = page(() => import("@/pages/search/SearchDialog"));
const TasksPanel = page(() => import("@/pages/activity/TasksPanel"));

const openSearch = () => dialogs.open((close) => <SearchDialog onClose={close} />);
const openTasks = () => dialogs.open((close) => <TasksPanel onClose={close} />);

function searchOnKey(event: KeyboardEvent): void {
  if (event.key !== "k" || !(event.ctrlKey || event.metaKey)) return;
  // A guest's console has taken the key, or the search would replace a form.
  if (event.defaultPrevented || document.querySelector(".dialog")) return;
  event.preventDefault();
  openSearch();
}

export function Tools() {
  useEffect(() => {
    document.addEventListener("keydown", searchOnKey);
    return () => document.removeEventListener("keydown", searchOnKey);
  }, []);
  const kinds = [ObjectKind.JOB, ObjectKind.MIGRATION, ObjectKind.DRAIN];
  const summary = useRead(BrowseService.method.getSummary, { project: useProject() }, { kinds }).data;
  const running = summary ? summary.runningJobs + summary.activeMigrations + summary.activeDrains : 0;
  return (
    <div className="tools">
      <IconButton icon={Search} label="Find anything (Ctrl+K)" onClick={openSearch} />
      <IconButton icon={ListChecks} label={`Tasks: ${running}`} onClick={openTasks}>
        {running > 0 && (
          <b className="counter" data-tone="info">
            {running}
          </b>
        )}
      </IconButton>
    </div>
  );
}
