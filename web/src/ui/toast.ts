import { ApiError } from "@/api/error";
import { sentence } from "@/lib/format";
import { createStore } from "@/lib/store";

export interface Toast {
  id: number;
  tone: "good" | "warn" | "bad";
  text: string;
  detail?: string | undefined;
}

const SUCCESS_MS = 5000;
const MAX_SHOWN = 4;
/** One answer can have several, which the news of its success must not push out. */
const MAX_WARNINGS = 10;

export const toasts = createStore<Toast[]>([]);
let lastId = 0;

export function dismiss(id: number): void {
  toasts.set(toasts.get().filter((shown) => shown.id !== id));
}

function show(content: Omit<Toast, "id">): number {
  lastId += 1;
  const all = [...toasts.get(), { ...content, id: lastId }];
  toasts.set(all.filter(({ tone }, at) => all.length - at <= (tone === "warn" ? MAX_WARNINGS : MAX_SHOWN)));
  return lastId;
}

/** Short messages about the result of an action. Warnings and errors stay until they are dismissed. */
export const toast = {
  success(text: string): void {
    const id = show({ tone: "good", text: text.endsWith(".") ? text : `${text}.` });
    setTimeout(() => dismiss(id), SUCCESS_MS);
  },
  warning(text: string): void {
    // An action on many objects may get the same warning for each.
    if (toasts.get().some((shown) => shown.text === sentence(text))) return;
    show({ tone: "warn", text: sentence(text) });
  },
  error(cause: unknown): void {
    const error = ApiError.from(cause);
    show({ tone: "bad", text: sentence(error.message), detail: error.hint && sentence(error.hint) });
  },
};
