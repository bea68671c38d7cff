import { type Fields, useFields } from "@/ui";

/** A form whose defaults arrive later or depend on its fields: only what the user has entered is state. */
export function useEntered<T extends object>() {
  const { values: entered, set } = useFields<Partial<T>>({});
  const fieldsOf = (values: T): Fields<T> => ({
    values,
    set,
    bind: (key) => ({ value: values[key], onChange: (value) => set(key, value) }),
  });
  return { entered, fieldsOf };
}
