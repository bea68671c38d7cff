import type { Message } from "@bufbuild/protobuf";

import { toast } from "@/ui/toast";

/** Shows the warnings of an answer. `call` does so for every change, so that no form can forget them. */
export function showWarnings(answer: Message & { warnings?: readonly (string | { message: string })[] }): void {
  for (const warning of answer.warnings ?? []) toast.warning(typeof warning === "string" ? warning : warning.message);
}
