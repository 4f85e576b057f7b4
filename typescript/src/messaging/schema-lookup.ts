// Finds the version of a schema with which a producer encodes.

import { Refused } from "../errors.js";
import type { Transport } from "../transport/transport.js";
import type { SchemaTag, TopicSchema } from "../transport/wire.js";
import { queryOf, topicPath } from "../values/names.js";
import type { SchemaChoice } from "../values/schema-options.js";
import { convertAll } from "./registry.js";

const UNTOLD = "the role `producer` is told a topic's subject only under the policy `enforce`, not under `warn`";

export interface SelectedSchema extends Required<SchemaTag> {
  subject: string;
  type: string;
  /** Whether the topic enforces the schema or the call has asked for it, so that a mismatch is refused. */
  isRequired: boolean;
}

export interface Lookup {
  /** The broker's refusal if the call asks for no schema and the topic tells of none. */
  found: SelectedSchema | Refused;
  /** Whether a broker has answered the lookup, and so would have told of a schema that is enforced. */
  isTold: boolean;
}

/** Returns the path of a topic's schema, as far as a producer may know it. */
export function producerSchemaPath(topic: string): string {
  return `${topicPath(topic, "schema")}?for=producer`;
}

/**
 * Finds the schema that applies to a call. `knownSubject` is what the topic has told before, and serves a call that
 * asks for a version. Throws `Unavailable` if it may be retried.
 */
export async function lookUpSchema(
  transport: Transport,
  topic: string,
  choice: SchemaChoice,
  knownSubject: string | undefined,
): Promise<Lookup> {
  const found = await selectSchema(transport, topic, choice, knownSubject);
  // A proxy's 404 has no reason code.
  const isTold = !(found instanceof Refused) || (found.kind === "not_found" && found.reason !== undefined);
  return { found, isTold };
}

async function selectSchema(
  transport: Transport,
  topic: string,
  choice: SchemaChoice,
  knownSubject: string | undefined,
): Promise<SelectedSchema | Refused> {
  const { subject, pinned, minimum, isSuccessor } = choice;
  const isAskedFor = !!subject || (!isSuccessor && (pinned ?? minimum) !== undefined);
  const path = subject ? topicPath(topic, "schema") + queryOf({ subject }) : producerSchemaPath(topic);
  let latest: TopicSchema;
  try {
    latest = await transport.once(path, undefined);
  } catch (error) {
    if (subject || !(error instanceof Refused)) throw error;
    if (!isAskedFor) return error;
    if (error.kind !== "not_found" && error.kind !== "denied") throw error;
    if (knownSubject) return selectSchema(transport, topic, { ...choice, subject: knownSubject }, undefined);
    const problem = `\`schemaVersion\` needs a subject, and the broker tells this client none for ${topic}`;
    // The broker's text says that the topic has no subject, also if it only keeps the subject from this client.
    const cause = error.kind === "denied" ? error.message : UNTOLD;
    throw new Refused(`${problem}; name it with \`schema\`: ${cause}`, error.kind, error.reason);
  }
  const { schema_id, schema_version, type } = latest;
  if (minimum !== undefined && schema_version < minimum) {
    const problem = `\`schemaVersion\` is ">=${minimum}", but the latest version of \`${latest.subject}\` is ${schema_version}`;
    throw new Refused(`${topic}: ${problem}`, "precondition");
  }
  const isRequired = isAskedFor || latest.is_enforced !== false;
  const selected = { subject: latest.subject, schema_id, schema_version, type, isRequired };
  if (pinned === undefined || pinned === schema_version || !isRequired) return selected;
  // A conversion shows that the version exists, and its type, which may not be the latest's.
  const converted = await convertAll(transport, "encode", { schema_id, schema_version: pinned }, [{ text: "" }]);
  return { ...selected, schema_version: pinned, type: converted.type };
}
