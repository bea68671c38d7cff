import { useSyncExternalStore } from "react";

/** A value that code outside React changes and components show. */
export interface Store<T> {
  get: () => T;
  set: (value: T) => void;
  subscribe: (listener: () => void) => () => void;
}

export function createStore<T>(initial: T): Store<T> {
  let current = initial;
  const listeners = new Set<() => void>();
  return {
    get: () => current,
    set(value) {
      if (Object.is(value, current)) return;
      current = value;
      for (const listener of listeners) listener();
    },
    subscribe(listener) {
      listeners.add(listener);
      return () => void listeners.delete(listener);
    },
  };
}

/** A store whose text outlives the page. Where the browser forbids storage, it lasts as long as the page. */
export function createSavedStore(key: string, { acrossTabs = false } = {}): Store<string> {
  const store = createStore("");
  try {
    store.set(localStorage.getItem(key) ?? "");
  } catch {
    return store;
  }
  store.subscribe(() => (store.get() ? localStorage.setItem(key, store.get()) : localStorage.removeItem(key)));
  if (acrossTabs) {
    window.addEventListener("storage", (event) => {
      if (event.key === key || event.key === null) store.set(localStorage.getItem(key) ?? "");
    });
  }
  return store;
}

export function useStore<T>(store: Store<T>): T {
  return useSyncExternalStore(store.subscribe, store.get);
}
