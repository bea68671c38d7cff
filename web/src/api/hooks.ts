// Reads and actions for components.
import {
  create,
  type DescMessage,
  type DescMethodUnary,
  type MessageInitShape,
  type MessageShape,
  toJsonString,
} from "@bufbuild/protobuf";
import { keepPreviousData, skipToken, useQuery, type UseQueryResult } from "@tanstack/react-query";
import { useCallback, useRef, useState } from "react";

import type { ObjectKind } from "@/gen/berth/v1/history_pb";
import { toast } from "@/ui/toast";

import { methodName, send } from "./call";
import { ApiError } from "./error";
import { KINDS } from "./refresh";

export interface ReadOptions {
  /** Also reads at this interval, for what no watch reports: progress and usage. */
  everyMs?: number | false | undefined;
  /** Shows the answer to the previous input until the new one arrives. */
  keepPrevious?: boolean | undefined;
  /** False: changes of the cluster do not cause a new read. For answers that are costly or never change. */
  watch?: boolean | undefined;
  /** The kinds on which the answer depends, if they are fewer than those of its service. */
  kinds?: readonly ObjectKind[] | undefined;
  /** Drops the answer as soon as nothing shows it. */
  forget?: boolean | undefined;
}

function queryOptions<I extends DescMessage>(
  variant: string,
  method: DescMethodUnary<I>,
  input: MessageInitShape<I> | undefined,
  { everyMs, keepPrevious, watch = true, kinds, forget }: ReadOptions,
) {
  return {
    // An answer has one set of kinds, so readers that follow different ones cannot share it.
    queryKey: [
      methodName(method),
      variant,
      watch,
      kinds,
      input && toJsonString(method.input, create(method.input, input)),
    ],
    meta: { watch, kinds: kinds ?? KINDS[method.parent.name] },
    refetchInterval: everyMs ?? false,
    ...(keepPrevious && input && { placeholderData: keepPreviousData }),
    ...(forget && { gcTime: 0 }),
  };
}

/** The answer to a request, kept current. Without an input, nothing is sent. */
export function useRead<I extends DescMessage, O extends DescMessage>(
  method: DescMethodUnary<I, O>,
  input: MessageInitShape<I> | undefined,
  options: ReadOptions = {},
): UseQueryResult<MessageShape<O>, ApiError> {
  return useQuery<MessageShape<O>, ApiError>({
    ...queryOptions("one", method, input, options),
    queryFn: input ? ({ signal }) => send("read", method, input, { signal }) : skipToken,
  });
}

/** The items of all pages of a list. Not for all VMs or backups, of which there can be too many. */
export function useReadAll<I extends DescMessage, O extends DescMessage, T>(
  method: DescMethodUnary<I, O>,
  input: MessageInitShape<I> | undefined,
  itemsOf: (page: MessageShape<O>) => readonly T[],
  options: ReadOptions = {},
): UseQueryResult<T[], ApiError> {
  const readPages = async (first: MessageInitShape<I>, signal: AbortSignal) => {
    const pages: MessageShape<O>[] = [];
    for (let request = first; ;) {
      const page = await send("read", method, request, { signal });
      pages.push(page);
      if (!("nextPageToken" in page) || !page.nextPageToken) return pages;
      request = { ...first, pageToken: page.nextPageToken };
    }
  };
  return useQuery<MessageShape<O>[], ApiError, T[]>({
    ...queryOptions("all", method, input, options),
    queryFn: input ? ({ signal }) => readPages(input, signal) : skipToken,
    select: (pages) => pages.flatMap(itemsOf),
  });
}

/** One page of a list that the controller searches. Its own pages may be empty, so this reads on until it has some rows. */
export function useReadPage<I extends DescMessage, O extends DescMessage, T>(
  method: DescMethodUnary<I, O>,
  input: MessageInitShape<I> | undefined,
  itemsOf: (page: MessageShape<O>) => readonly T[],
  options: ReadOptions = {},
): UseQueryResult<{ rows: readonly T[]; next: string }, ApiError> {
  const readPage = async (first: MessageInitShape<I>, signal: AbortSignal) => {
    for (let request = first; ;) {
      const page = await send("read", method, request, { signal });
      const [rows, next] = [itemsOf(page), "nextPageToken" in page ? String(page.nextPageToken) : ""];
      if (rows.length > 0 || !next) return { rows, next };
      request = { ...first, pageToken: next };
    }
  };
  return useQuery({
    ...queryOptions("page", method, input, options),
    queryFn: input ? ({ signal }) => readPage(input, signal) : skipToken,
  });
}

/** The actions that are under way, by their texts. A double click must not restart a VM twice. */
const running = new Set<string>();

async function runAction(done: string, action: () => Promise<unknown>): Promise<boolean> {
  if (running.has(done)) return false;
  running.add(done);
  try {
    await action();
    toast.success(done);
    return true;
  } catch (error) {
    toast.error(error);
    return false;
  } finally {
    running.delete(done);
  }
}

/** Runs an action that needs no form, and shows its result as a toast. */
export function useAction(): typeof runAction {
  return runAction;
}

/** Runs the action of a form, one at a time. If the form was closed meanwhile, an error becomes a toast. */
export function useSubmit(action: () => Promise<unknown>) {
  const [state, setState] = useState<{ busy: boolean; error?: ApiError }>({ busy: false });
  const started = useRef(false);
  const shown = useRef(false);
  const formRef = useCallback((form: HTMLElement | null) => {
    shown.current = form !== null;
  }, []);
  const run = async () => {
    if (started.current) return;
    started.current = true;
    setState({ busy: true });
    try {
      await action();
      setState({ busy: false });
    } catch (cause) {
      setState({ busy: false, error: ApiError.from(cause) });
      if (!shown.current) toast.error(cause);
    } finally {
      started.current = false;
    }
  };
  return { ...state, formRef, run: () => void run() };
}
