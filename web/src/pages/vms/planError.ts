import { ApiError } from "@/api";
import type { PlanError } from "@/gen/berth/v1/placement_pb";

const ADDRESS_TAKEN = "BE-2041";

/** A rejection in a forecast, with the advice that suits the forms for new VMs. */
export function planError({ message, code, hint }: PlanError): ApiError {
  if (message.includes("hugepages"))
    return new ApiError(message, {
      code,
      hint: "choose the performance Standard, which needs no hugepages, or less memory",
    });
  return new ApiError(message, {
    code,
    hint: code === ADDRESS_TAKEN ? "give the VM new addresses" : hint,
  });
}
