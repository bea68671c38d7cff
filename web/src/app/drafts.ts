// What outlives a session: a page with a form waits, hidden, for a new login of its account.
import { token, tokenAccount } from "@/api/connection";
import { queryClient } from "@/api/refresh";
import { createStore } from "@/lib/store";
import { dialogs } from "@/ui/Dialog";
import { toasts } from "@/ui/toast";

/** The account whose pages are mounted; empty if none are. */
export const pagesOwner = createStore("");
/** Changes whenever the pages must begin anew. */
export const pagesKey = createStore(0);

token.subscribe(() => {
  const isSameAccount = pagesOwner.get() !== "" && pagesOwner.get() === tokenAccount.get();
  if (isSameAccount && token.get()) return;
  toasts.set([]);
  if (isSameAccount && document.querySelector("form")) {
    // Hidden pages read nothing. Without its answers, a form would give way to "Loading", and lose its values.
    for (const query of queryClient.getQueryCache().findAll({ type: "active" })) {
      query.setOptions({ ...query.options, gcTime: Infinity });
    }
    return;
  }
  // Nothing that one account has seen or typed is left for the next.
  queryClient.clear();
  dialogs.close();
  pagesOwner.set("");
  pagesKey.set(pagesKey.get() + 1);
});
