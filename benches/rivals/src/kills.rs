//! Kills nodes with SIGKILL while `quorate bench put --verify` writes, again and again on the same
//! directories. That command reads back every acknowledged write, and fails if one is missing.

use std::{
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};

use tokio::time::sleep;

use crate::{
    cells::scattered,
    cluster::{Cluster, MEMBERS},
    error::Error,
};

pub(crate) async fn run(mut cluster: Cluster, program: &Path, times: u32) -> Result<(), Error> {
    let endpoints = Vec::from_iter((0..MEMBERS).map(|member| cluster.endpoint(member).to_string()));
    let quorate = |args: &str| {
        let mut command = Command::new(program);
        command.args(args.split(' ')).args(["--endpoints", &endpoints.join(",")]);
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()
    };
    let finish = |child: std::process::Child| -> Result<String, Error> {
        let output = child.wait_with_output()?;
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if output.status.success() { Ok(text) } else { Err(text.into()) }
    };
    for round in 0..times {
        let leader = cluster.wait_until_ready().await?;
        let bench = quorate("bench put --clients 64 --value-size 256 --duration 5s --verify")?;
        sleep(Duration::from_millis(500 + scattered(0, round.into()) % 2_500)).await;
        let (whom, after_leader) = match round % 4 {
            0 => ("the leader", 0..1),
            1 => ("a follower", 1..2),
            2 => ("the leader and a follower", 0..2),
            _ => ("all nodes", 0..MEMBERS),
        };
        let members = after_leader.map(|step| (leader + step) % MEMBERS);
        for member in members.clone() {
            cluster.kill(member).await;
        }
        sleep(Duration::from_millis(200)).await;
        for member in members {
            cluster.start_member(member).await?;
        }
        let report = finish(bench)?;
        let verdict = report.lines().find_map(|line| line.strip_prefix("checked"));
        let verdict = verdict.ok_or_else(|| format!("nothing was checked: {report}"))?.trim();
        println!("round {}, killed {whom}: {verdict}", round + 1);
    }
    println!("{}", finish(quorate("cluster hash --timeout 60s")?)?);
    Ok(())
}
