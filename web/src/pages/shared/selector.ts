// Converts between label selectors and their texts.
import { create } from "@bufbuild/protobuf";

import { Operator, type Requirement, type Selector, SelectorSchema } from "@/gen/berth/v1/rules_pb";

import * as read from "./read";

const SIGNS = new Map([
  ["=", Operator.IN],
  ["!=", Operator.NOT_IN],
  [">", Operator.GT],
  ["<", Operator.LT],
]);

function conditionText({ key, operator, values }: Requirement): string {
  if (operator === Operator.DOES_NOT_EXIST) return `!${key}`;
  const sign = [...SIGNS].find(([, meaning]) => meaning === operator)?.[0];
  return sign && values.length > 0 ? key + sign + values.join("|") : key;
}

export function selectorText(selector: Selector | undefined): string {
  return selector?.all.map(conditionText).join(", ") ?? "";
}

export function readSelector(text: string): Selector {
  const all = text
    .split(",")
    .flatMap((part) => part.trim() || [])
    .map((part) => {
      const [, not, key, sign = "", values = ""] = /^(!?)([^\s!=<>]+)\s*(?:(!=|[=<>])([^=<>]*))?$/.exec(part) ?? [];
      if (!key || (not && sign)) throw new read.Incomplete();
      const operator = SIGNS.get(sign) ?? (not ? Operator.DOES_NOT_EXIST : Operator.EXISTS);
      return { key, operator, values: sign ? values.split("|").map((value) => value.trim()) : [] };
    });
  return create(SelectorSchema, { all });
}

/** Each selector keeps its original, which is sent unless its text has changed: a value may contain a separator. */
export interface SelectorForm {
  labels: string;
  original?: Selector | undefined;
}

export const selectorForm = (original?: Selector): SelectorForm => ({ labels: selectorText(original), original });

export function selectorOf({ labels, original }: SelectorForm): Selector {
  return original && selectorText(original) === labels ? original : readSelector(labels);
}
