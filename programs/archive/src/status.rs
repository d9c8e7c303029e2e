//! `status`: the moments that an archive has. It needs neither a cluster nor a key.

use clap::Args;
use serde_json::{Value, json};

use crate::{
    archive::{Base, Range},
    args::Source,
    failure::Failure,
    output,
    settings::Settings,
};

/// Show which moments an archive can restore, and which are missing
#[derive(Args)]
#[command(after_help = "Example:\n  quorate archive status --from s3://backups/quorate")]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    source: Source,
}

impl StatusArgs {
    pub(crate) async fn run(self, settings: &Settings) -> Result<(), Failure> {
        let archive = self.source.open().await?;
        let contents = archive.surveyed_contents().await?;
        let mut lines = vec![
            format!("archive    {}", archive.url()),
            format!("cluster    {}", archive.cluster_id()),
            format!("encrypted  {}", if archive.is_encrypted() { "yes" } else { "no" }),
            format!("bases      {}", contents.bases.len()),
        ];
        let mut missing = Vec::new();
        for (number, Range { from, until }) in contents.ranges.iter().enumerate() {
            lines.push(format!("restores   from {from} to {until}"));
            if let Some(next) = contents.ranges.get(number + 1) {
                lines.push(format!("lacks      after {until} and before {}", next.from));
                missing.push(json!({ "after": until.json(), "before": next.from.json() }));
            } else if !contents.restores_tip() {
                lines.push(format!("lacks      after {until}, until a base is complete"));
                missing.push(json!({ "after": until.json(), "before": null }));
            }
        }
        if contents.ranges.is_empty() {
            lines.push(format!("restores   {}", contents.describe()));
        }
        let range =
            |range: &Range| json!({ "from": range.from.json(), "until": range.until.json() });
        let base = |base: &Base| {
            let time = &base.at.json()["time"];
            json!({ "name": base.name, "index": base.at.index, "time": time, "bytes": base.bytes })
        };
        let faults = Vec::from_iter(contents.faults.iter().map(ToString::to_string));
        let all = json!({
            "url": archive.url(),
            "archive_id": archive.id(),
            "cluster_id": archive.cluster_id(),
            "encrypted": archive.is_encrypted(),
            "ranges": Value::from_iter(contents.ranges.iter().map(range)),
            "missing": missing,
            "bases": Value::from_iter(contents.bases.iter().map(base)),
            "problems": faults,
        });
        output::show(settings.format, &all, &lines.join("\n"))?;
        if faults.is_empty() { Ok(()) } else { Err(Failure::failed(faults.join("; "))) }
    }
}
