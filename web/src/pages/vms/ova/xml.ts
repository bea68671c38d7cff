// Reads XML by local names in any letter case, because programs disagree about the namespaces of OVF.
import { refuse } from "./archive";

/** Large appliances have about 20,000. */
const MAX_TAGS = 200_000;

/** A missing element has no text, attributes or children. */
export type Node = Element | undefined;

export function parseXml(source: string): Element {
  // Entities can multiply a small file.
  if (source.includes("<!DOCTYPE")) refuse("its descriptor has a DTD");
  if (source.split("<", MAX_TAGS + 1).length > MAX_TAGS) refuse(`its descriptor has more than ${MAX_TAGS} tags`);
  const document = new DOMParser().parseFromString(source, "application/xml");
  if (document.querySelector("parsererror")) refuse("its descriptor is not valid XML");
  return document.documentElement;
}

const isNamed = (name: string) => (node: Element | Attr) => node.localName.toLowerCase() === name.toLowerCase();

export const elements = (node: Node) => [...(node?.children ?? [])];
export const children = (node: Node, name: string) => elements(node).filter(isNamed(name));
export const descendants = (node: Element, name: string) => [...node.querySelectorAll("*")].filter(isNamed(name));
export const child = (node: Node, ...path: string[]) =>
  path.reduce<Node>((parent, name) => children(parent, name)[0], node);
export const text = (node: Node, ...path: string[]) => child(node, ...path)?.textContent?.trim() ?? "";
export const attribute = (node: Node, name: string) =>
  [...(node?.attributes ?? [])].find(isNamed(name))?.value.trim() ?? "";
export const keyword = (node: Node, name: string) => attribute(node, name).toLowerCase();

export function childWith(node: Node, name: string, key: string, value: string): Node {
  return children(node, name).find((found) => attribute(found, key) === value);
}

export function pathFromRoot(node: Element): Element[] {
  return node.parentElement ? [...pathFromRoot(node.parentElement), node] : [node];
}
