//! MCP prompts that guide an assistant through common operator tasks.

use rmcp::model::{ErrorData, GetPromptResult, Prompt, PromptArgument, PromptMessage, Role};
use serde_json::{Map, Value};

const HEALTH: &str = "cluster_health_check";
const TRIAGE: &str = "dead_letter_triage";
const EVOLUTION: &str = "manage_schema_evolution";
const SECURING: &str = "secure_cluster_setup";

pub(super) fn list() -> Vec<Prompt> {
    let argument = |name: &str, about: &str, required| {
        PromptArgument::new(name).with_description(about).with_required(required)
    };
    vec![
        Prompt::new(HEALTH, Some("Check the health of the broker and its topics"), None),
        Prompt::new(
            TRIAGE,
            Some("Find out why messages were dead-lettered, and what to do with them"),
            Some(vec![argument("topic", "The topic, or its dead-letter topic", true)]),
        ),
        Prompt::new(
            EVOLUTION,
            Some("Evolve a schema without breaking producers or consumers"),
            Some(vec![
                argument("subject", "The schema subject", true),
                argument("schema_type", "avro, json_schema or protobuf", false),
            ]),
        ),
        Prompt::new(
            SECURING,
            Some("Set up least-privilege roles and bindings"),
            Some(vec![argument("environment", "The environment, such as production", false)]),
        ),
    ]
}

/// Renders the prompt called `name` with its arguments.
pub(super) fn get(
    name: &str,
    arguments: &Map<String, Value>,
) -> Result<GetPromptResult, ErrorData> {
    let text = |name: &str| arguments.get(name).and_then(Value::as_str);
    let required = |argument: &str| {
        text(argument).ok_or_else(|| {
            ErrorData::invalid_params(format!("prompt `{name}` needs `{argument}`"), None)
        })
    };
    let prompt = match name {
        HEALTH => "Check the health of this Danube broker with read-only tools.\n\
            1. `health_check`: what needs attention, most urgent first, and the topics with the \
            largest backlog.\n2. For each topic that it reports, `describe_topic`, and \
            `explain_consumer_stall` for a stalled subscription.\n3. `list_drift`: check whether \
            any resource differs from its manifest.\nReport in a short table each problem, its \
            severity and your proposed fix. Change nothing."
            .to_owned(),
        TRIAGE => {
            let topic = required("topic")?;
            let dlq =
                if topic.ends_with("-dlq") { topic.to_owned() } else { format!("{topic}-dlq") };
            format!(
                "Messages of `{topic}` were dead-lettered. Find out why.\n\
                 1. `peek_messages` on `{dlq}`. Each message records its origin (x-original-topic, \
                 x-original-subscription, x-original-topic-offset), its delivery count \
                 (x-delivery-attempt) and its failure reason (x-failure-reason).\n\
                 2. Group them by reason and subscription; show one example of each group.\n\
                 3. `get_subscription_failure_policy` of each subscription: do timeout and retries \
                 fit the work?\n4. Say for each group whether it is the message, the consumer or \
                 the policy that must change.\n5. Only after the user has agreed that the cause is \
                 fixed: `replay_dlq` with `dry_run: true`, \
                 show the counts, then for real if that tool is offered."
            )
        }
        EVOLUTION => {
            let subject = required("subject")?;
            let language = text("schema_type").map(|kind| format!(" (a {kind} schema)"));
            format!(
                "Help the user evolve schema subject `{subject}`{} to a new version.\n\
                 1. `get_schema` and `list_schema_versions`: read the existing versions.\n\
                 2. `get_schema_compatibility_mode`: read the subject's compatibility mode.\n\
                 3. Ask the user for the change, write the new definition, and check it with \
                 `check_schema_compatibility`. Explain each incompatibility with its path and \
                 example.\n4. Offer a compatible alternative: an optional field, a default, or a \
                 new subject.\n5. `register_schema` only when the check passes and the user \
                 agrees.\nNever lower the compatibility mode to get a definition through.",
                language.unwrap_or_default()
            )
        }
        SECURING => {
            let scope = text("environment").map(|name| format!(" for {name}")).unwrap_or_default();
            format!(
                "Help the user set up least-privilege access{scope}.\n\
                 1. `who_am_i`: if authentication is disabled, say first that the broker must be \
                 started with `--auth-mode auto-tls` or `tls`.\n2. `list_roles`, `list_bindings`, \
                 `list_topics`: read the current setup.\n3. Ask the user which applications and \
                 people need access, and what each does.\n4. Write `roles` and `bindings` as a \
                 manifest, on topics or patterns rather than on the cluster, and show its plan \
                 with `diff_manifest`.\n5. Have the user apply it and issue the tokens in a shell: \
                 `danube ctl security tokens issue`. Do not handle tokens yourself: this \
                 conversation may be read by others."
            )
        }
        other => {
            return Err(ErrorData::invalid_params(format!("prompt `{other}` is not known"), None));
        }
    };
    Ok(GetPromptResult::new(vec![PromptMessage::new_text(Role::User, prompt)]))
}
