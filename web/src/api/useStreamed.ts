import { useEffect, useState } from "react";

type Open<T> = (signal: AbortSignal) => AsyncIterable<T>;

/** All messages of a stream that ends. It is read again when `open` is another function. */
export function useStreamed<T>(open: Open<T> | undefined): { messages?: T[]; error?: unknown } {
  const [result, setResult] = useState<{ of?: Open<T>; messages?: T[]; error?: unknown }>({});
  useEffect(() => {
    if (!open) return;
    const reading = new AbortController();
    const read = async () => {
      const messages = [];
      for await (const message of open(reading.signal)) messages.push(message);
      setResult({ of: open, messages });
    };
    read().catch((error: unknown) => reading.signal.aborted || setResult({ of: open, error }));
    return () => reading.abort();
  }, [open]);
  return result.of === open ? result : {};
}
