// The shared components. Chart is imported from "@/ui/Chart", so that only pages with charts load uPlot.
export { useSearchParam } from "@/lib/hooks";

export { Button, CopyButton, IconButton, LinkButton } from "./Button";
export { Confirm, Dialog, FormDialog, useDialog } from "./Dialog";
export { Equivalent, type EquivalentSteps } from "./Equivalent";
export * from "./fields";
export * from "./layout";
export { Menu, type MenuItem } from "./Menu";
export * from "./states";
export * from "./status";
export { type Column, type Order, Table, VirtualTable } from "./Table";
export { toast } from "./toast";
export * from "./values";
