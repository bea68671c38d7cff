import { useMedia } from "./hooks";
import { createSavedStore, useStore } from "./store";

/** "light", "dark", or empty to follow the system. */
const choice = createSavedStore("berth.theme", { acrossTabs: true });

function apply(): void {
  document.documentElement.dataset["theme"] = choice.get();
}

apply();
choice.subscribe(apply);

export function useTheme(): { choice: string; choose: (theme: "" | "light" | "dark") => void; dark: boolean } {
  const chosen = useStore(choice);
  const systemIsDark = useMedia("(prefers-color-scheme: dark)");
  return { choice: chosen, choose: choice.set, dark: chosen ? chosen === "dark" : systemIsDark };
}

/** The present value of a colour token, for a canvas, which knows no CSS variables. */
export function resolveColor(token: string, opacity = 1): string {
  const probe = document.body.appendChild(document.createElement("i"));
  probe.style.color = `var(${token})`;
  const channels = getComputedStyle(probe).color.match(/[\d.]+/g) ?? [];
  probe.remove();
  return `rgba(${channels.slice(0, 3).join(", ")}, ${opacity})`;
}
