//! `templates get`: shows one topic template.

use super::{Template, templates};
use crate::admin_client::AdminClient;
use crate::args::topic_pattern;
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::view::Table;
use danube_catalog::access::{self, Effect};

/// Show the settings that a template gives to the topics that match it
#[derive(Debug, clap::Args)]
pub struct Get {
    /// Template pattern, as shown by `templates list`
    #[arg(value_name = "PATTERN")]
    pattern: String,
}

impl Operation for Get {
    type Output = Template;
    const SPEC: Spec = Spec {
        path: ("templates", "get"),
        access: access::of("/danube.control.v1.Control/ListTemplates"),
        effect: Effect::Read,
        example: "/agents/**",
    };

    async fn run(self, admin: &AdminClient) -> Result<Template, OpError> {
        let pattern = topic_pattern(&self.pattern)?;
        let found = templates(admin, Some(&pattern)).await?.pop();
        found.ok_or_else(|| {
            OpError::refused(format!("the broker's response does not contain template `{pattern}`"))
        })
    }
}

impl Output for Template {
    fn text(&self) -> String {
        let mut table = Table::new(&["SETTING", "VALUE"]);
        for name in self.settings.keys() {
            table.row([name.clone(), self.setting_text(name)]);
        }
        format!("Template: {}\nTopics: {}\n\n{}", self.pattern, self.topics, table.render())
    }
}
