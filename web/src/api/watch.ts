// The one watch of a tab. It only says which kinds have changed; whatever is shown is then read again.
import { BrowseService } from "@/gen/berth/v1/browse_pb";
import { createStore } from "@/lib/store";

import { stream } from "./call";
import { currentOrigin } from "./connection";
import { refreshEverything, refreshKinds } from "./refresh";
import { backoffMs, pause } from "./retry";

/** The controller sends an event every 15 s. A machine that lost its power does not close the connection. */
const SILENCE_MS = 25_000;
const FIRST_EVENT_MS = 8000;
/** A switch to another controller takes a few attempts, and is not worth a message. */
const FAILURES_UNTIL_OFFLINE = 4;

export const offline = createStore(false);

export async function watch(signal: AbortSignal): Promise<void> {
  for (let failures = 0; !signal.aborted; failures += 1) {
    offline.set(failures >= FAILURES_UNTIL_OFFLINE);
    const attempt = new AbortController();
    const giveUp = () => attempt.abort(new DOMException("the controller is silent", "TimeoutError"));
    let timer = setTimeout(giveUp, FIRST_EVENT_MS);
    const origin = currentOrigin();
    try {
      const events = stream(
        BrowseService.method.watchChanges,
        {},
        { signal: AbortSignal.any([signal, attempt.signal]) },
      );
      for await (const { everything, kinds } of events) {
        clearTimeout(timer);
        timer = setTimeout(giveUp, SILENCE_MS);
        failures = 0;
        offline.set(false);
        if (everything) refreshEverything();
        else refreshKinds(kinds);
        // Reads have moved on, so this controller may be cut off from the others.
        if (origin !== currentOrigin()) break;
      }
    } catch {
      // The call has chosen the next controller, or ended the session.
    } finally {
      clearTimeout(timer);
      attempt.abort();
    }
    await pause(backoffMs(failures), signal);
  }
  offline.set(false);
}
