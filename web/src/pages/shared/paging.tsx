// Lists that are too long for a tab: the controller searches them, and the tab has one page.
import type { DescMessage, DescMethodUnary, MessageInitShape, MessageShape } from "@bufbuild/protobuf";
import { useState } from "react";

import { useReadPage } from "@/api";
import type { ReadOptions } from "@/api/hooks";
import { useSettled } from "@/lib/hooks";
import { Button, useSearchParam } from "@/ui";

const TYPING_MS = 250;
/** The most that a controller sends. */
const PAGE_SIZE = 500;

/** The properties for a `Listing`. There are no buttons while one page has all. */
export function usePages<I extends DescMessage, O extends DescMessage, T>(
  method: DescMethodUnary<I, O>,
  input: MessageInitShape<I>,
  itemsOf: (page: MessageShape<O>) => readonly T[],
  options?: ReadOptions,
) {
  const [typed] = useSearchParam("q");
  const text = useSettled(typed, typed, TYPING_MS);
  const list = JSON.stringify([input, text]);
  const [place, setPlace] = useState({ list, tokens: [] as string[] });
  const tokens = place.list === list ? place.tokens : [];
  const request = { ...input, text, pageSize: PAGE_SIZE, pageToken: tokens.at(-1) ?? "" };
  const { data, error, refetch, isPlaceholderData } = useReadPage(method, request, itemsOf, {
    keepPrevious: true,
    forget: true,
    ...options,
  });
  const next = data?.next ?? "";
  const pager = (tokens.length > 0 || next !== "") && (
    <>
      <Button disabled={tokens.length === 0} onClick={() => setPlace({ list, tokens: tokens.slice(0, -1) })}>
        Previous
      </Button>
      <Button disabled={!next || isPlaceholderData} onClick={() => setPlace({ list, tokens: [...tokens, next] })}>
        Next
      </Button>
    </>
  );
  return {
    query: { data: data?.rows, error, refetch },
    pager,
    isSearched: typed !== "" || text !== "" || isPlaceholderData,
  };
}
