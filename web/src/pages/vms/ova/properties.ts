// The properties by which an appliance configures itself, and the document in which its guest gets them.
import { refuse } from "./archive";
import { attribute, children, keyword, pathFromRoot, text } from "./xml";

const NAMESPACE = "http://schemas.dmtf.org/ovf/environment/1";
/** That of user data. It also bounds what references can multiply. */
const MAX_LENGTH = 1 << 20;
/** Each is a field of the form. */
const MAX_PROPERTIES = 1000;

export interface Property {
  key: string;
  value: string;
  label: string;
  type: string;
  isPassword: boolean;
}

export function referenceIn(value: string): string | undefined {
  return /^\$\{(.*)\}$/.exec(value)?.[1];
}

export function isFor(node: Element, configuration: string): boolean {
  return configuration !== "" && attribute(node, "configuration").split(/\s+/).includes(configuration);
}

export function readProperties(system: Element, configuration: string, given: ReadonlyMap<string, string>): Property[] {
  const all = new Map<string | undefined, Property>();
  let length = 0;
  for (const section of pathFromRoot(system).flatMap((owner) => children(owner, "ProductSection"))) {
    for (const property of children(section, "Property")) {
      const key = [attribute(section, "class"), attribute(property, "key"), attribute(section, "instance")]
        .filter(Boolean)
        .join(".");
      const preset = attribute(
        children(property, "Value").find((value) => isFor(value, configuration)) ?? property,
        "value",
      );
      const other = all.get(referenceIn(preset));
      const value = given.get(key) ?? other?.value ?? preset;
      length += key.length + value.length;
      if (length > MAX_LENGTH || all.size === MAX_PROPERTIES)
        refuse(`it has more than ${MAX_PROPERTIES} properties, or more than 1 MiB of them`);
      const isPassword = keyword(property, "password") === "true" || !!other?.isPassword;
      all.set(key, { key, value, label: text(property, "Label"), type: keyword(property, "type"), isPassword });
    }
  }
  return [...all.values()];
}

/** The content of `ovf-env.xml`. Each property has a line, because appliances read it with grep. */
export function environmentOf(properties: readonly Pick<Property, "key" | "value">[]): string {
  const entities: Record<string, string> = { "<": "lt", ">": "gt", "&": "amp", '"': "quot", "'": "apos" };
  const escaped = (value: string) =>
    value.replace(/[<>&"'\n\r\t]/g, (sign) => `&${entities[sign] ?? `#${sign.charCodeAt(0)}`};`);
  return [
    '<?xml version="1.0" encoding="UTF-8"?>',
    `<Environment xmlns="${NAMESPACE}" xmlns:oe="${NAMESPACE}" oe:id="">`,
    "<PlatformSection><Kind>Berth</Kind></PlatformSection>\n<PropertySection>",
    ...properties.map(({ key, value }) => `<Property oe:key="${escaped(key)}" oe:value="${escaped(value)}"/>`),
    "</PropertySection>\n</Environment>\n",
  ].join("\n");
}
