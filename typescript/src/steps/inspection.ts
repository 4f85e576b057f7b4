// Reads what the language hides: the variables of a closure, the target of a bound function, and private fields.
//
// It asks the V8 inspector within this thread, which answers at once, opens no port and runs none of the object's code.

import type { Runtime } from "node:inspector";

/** A block or a function in which a closure was made. It has the variables that any closure there has captured. */
export interface Scope {
  description: string;
  object: object;
}

const SLOT_NAME = "danube-tasks.inspected";
const SLOT = `globalThis[Symbol.for("${SLOT_NAME}")]`;
const WANTED = ["[[Scopes]]", "[[TargetFunction]]", "[[BoundThis]]", "[[BoundArgs]]"];

let isAvailable = true;

/**
 * Returns the private fields of an object, and its internal slots such as `[[Scopes]]`. Returns undefined if the runtime
 * has no inspector, or does not permit its use.
 */
export function hiddenFieldsOf(value: object): Map<string, unknown> | undefined {
  if (!isAvailable) return undefined;
  try {
    return inspect(value);
  } catch {
    isAvailable = false;
    return undefined;
  }
}

function inspect(value: object): Map<string, unknown> {
  const session = new (process.getBuiltinModule("node:inspector").Session)();
  // A test runner may give this module another global object than the one that the inspector sees.
  const global = process.getBuiltinModule("node:vm").runInThisContext("globalThis") as object;
  const slot: { value: unknown; found: unknown[] } = { value, found: [] };
  const post = (method: string, parameters: object): unknown => {
    let answer: object | undefined;
    session.post(method, parameters, (_, result) => (answer = result));
    if (!answer) throw new Error(`the inspector has not answered ${method}`);
    return answer;
  };
  session.connect();
  try {
    Reflect.set(global, Symbol.for(SLOT_NAME), slot);
    const { objectId } = (post("Runtime.evaluate", { expression: `${SLOT}.value` }) as Runtime.EvaluateReturnType)
      .result;
    const properties = post("Runtime.getProperties", { objectId, ownProperties: true }) as Properties;
    const internal = properties.internalProperties?.filter(({ name }) => WANTED.includes(name)) ?? [];
    const fields = [...internal, ...(properties.privateProperties ?? [])];
    post("Runtime.callFunctionOn", {
      objectId,
      functionDeclaration: `function (...found) { ${SLOT}.found = found; }`,
      arguments: fields.map((field) => referenceTo(field.value)),
    });
    return new Map(fields.map(({ name }, at) => [name, slot.found[at]]));
  } finally {
    Reflect.deleteProperty(global, Symbol.for(SLOT_NAME));
    session.disconnect();
  }
}

interface Properties {
  internalProperties?: Runtime.InternalPropertyDescriptor[];
  privateProperties?: Runtime.InternalPropertyDescriptor[];
}

function referenceTo(remote: Runtime.RemoteObject | undefined): Runtime.CallArgument {
  if (remote?.objectId) return { objectId: remote.objectId };
  if (remote?.unserializableValue) return { unserializableValue: remote.unserializableValue };
  return { value: remote?.value as unknown };
}
