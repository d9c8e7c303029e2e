//! `quorate events topic-defaults`: the cluster's settings for the topics of Kafka's protocol.

use clap::Args;

use crate::cli::{
    Error,
    context::Context,
    output::{Table, say},
};
use quorate_proto::event::v1::{GetTopicDefaultsResponse, SetTopicDefaultsRequest};

/// The largest record, whatever `message.max.bytes` allows.
const RECORD_BYTES_MAX: u64 = 3 << 20;

pub(super) const HELP: &str = "Examples:
  quorate events topic-defaults
  quorate events topic-defaults auto.create.topics.enable=false num.partitions=6
  quorate events topic-defaults log.retention.ms=604800000
  quorate events topic-defaults log.retention.ms=

The names are those of Kafka's brokers. Only new topics get the partitions and the retention.
A topic whose prefix has any limit (`events limits --prefix`) follows that instead of the retention.";

/// Flags of `events topic-defaults`.
#[derive(Debug, Args)]
pub struct DefaultsArgs {
    /// The settings to change; an empty value restores the default
    #[arg(value_name = "NAME=VALUE", value_parser = parse_setting)]
    settings: Vec<(String, String)>,
}

fn parse_setting(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("write NAME=VALUE, such as num.partitions=6")?;
    Ok((name.to_owned(), value.to_owned()))
}

pub(super) async fn topic_defaults(context: &Context, args: DefaultsArgs) -> Result<(), Error> {
    let events = context.client.events();
    let settings = args.settings.into_iter().collect();
    let request = SetTopicDefaultsRequest { settings, ..Default::default() };
    let batch_bytes = request.settings.get("message.max.bytes").and_then(|text| text.parse().ok());
    if batch_bytes.is_some_and(|bytes: u64| bytes > RECORD_BYTES_MAX) {
        say("note: a record still has at most 3 MiB, and a batch 10 MiB after decompression");
    }
    let all = if request.settings.is_empty() {
        events.topic_defaults().await?
    } else {
        GetTopicDefaultsResponse { settings: events.set_topic_defaults(request).await?.settings }
    };
    context.show.answer(&all, |all| {
        let mut table = Table::new(&["SETTING", "VALUE", "SOURCE"]);
        for setting in &all.settings {
            let source = if setting.is_set { "set" } else { "default" };
            table.row([setting.name.clone().into(), setting.value.clone().into(), source.into()]);
        }
        table.into()
    })
}
