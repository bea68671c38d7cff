import { useCallback, useEffect, useState, useSyncExternalStore } from "react";
import { useSearchParams } from "wouter";

/** Changes parameters of the current URL without a new entry in the browser's history. Empty ones are removed. */
export function setSearchParams(changes: Record<string, string>): void {
  const url = new URL(location.href);
  for (const [name, value] of Object.entries(changes)) {
    if (value) url.searchParams.set(name, value);
    else url.searchParams.delete(name);
  }
  history.replaceState(history.state, "", url);
}

/** State that is kept in the URL, so that a view can be reloaded and shared. */
export function useSearchParam(name: string, fallback = ""): [string, (value: string) => void] {
  const [params] = useSearchParams();
  const set = useCallback(
    (value: string) => setSearchParams({ [name]: value === fallback ? "" : value }),
    [name, fallback],
  );
  return [params.get(name) ?? fallback, set];
}

export function useMedia(query: string): boolean {
  const subscribe = useCallback(
    (listener: () => void) => {
      const media = matchMedia(query);
      media.addEventListener("change", listener);
      return () => media.removeEventListener("change", listener);
    },
    [query],
  );
  return useSyncExternalStore(subscribe, () => matchMedia(query).matches);
}

/** The value, once `key` has not changed for `delayMs`. */
export function useSettled<T>(value: T, key: string, delayMs: number): T {
  const [settled, setSettled] = useState({ key, value });
  const [pending, setPending] = useState(settled);
  if (pending.key !== key) setPending({ key, value });
  useEffect(() => {
    const timer = setTimeout(() => setSettled(pending), delayMs);
    return () => clearTimeout(timer);
  }, [pending, delayMs]);
  return settled.value;
}
