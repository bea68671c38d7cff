import { type KeyboardEvent, useRef, useState } from "react";
import { Link } from "wouter";

import { useProject } from "@/api";
import { useSettled } from "@/lib/hooks";
import { Dialog, ErrorNotice, SearchInput } from "@/ui";

import type { Closable } from "../shared/Change";
import { useResults } from "./results";
import "./SearchDialog.css";

export default function SearchDialog({ onClose }: Closable) {
  const chosen = useProject();
  const [typed, setTyped] = useState("");
  const text = useSettled(typed.trim(), typed.trim(), 120);
  const { results, isSearching, error } = useResults(text);
  const box = useRef<HTMLDivElement>(null);
  const onKeyDown = (event: KeyboardEvent) => {
    const stops = [...(box.current?.querySelectorAll<HTMLElement>("input, a") ?? [])];
    const at = stops.findIndex((stop) => stop === event.target);
    if (event.key === "ArrowDown") stops[at + 1]?.focus();
    else if (event.key === "ArrowUp") stops[at - 1]?.focus();
    else if (event.key === "Enter" && at === 0 && text === typed.trim()) stops[1]?.click();
    else return;
    event.preventDefault();
  };
  return (
    <Dialog title={chosen ? `Search in ${chosen}` : "Search"} onClose={onClose}>
      <div ref={box} className="search-all" role="presentation" onKeyDown={onKeyDown}>
        <SearchInput
          label="Search everything"
          placeholder="Name, label, address or page"
          value={typed}
          onChange={setTyped}
        />
        {results.map(({ kind, name, project, href }) => (
          <Link key={`${project} ${href}`} href={href} onClick={onClose}>
            {name} <span className="muted">{project ? `${kind} in ${project}` : kind}</span>
          </Link>
        ))}
        <output className="muted">{isSearching ? "Searching…" : results.length === 0 && "Nothing matches."}</output>
      </div>
      <ErrorNotice error={error} />
    </Dialog>
  );
}
