//! Tests of the command line as a whole: positions of flags, and help texts.

mod configuration;
mod fuzz;
mod names;

use clap::{CommandFactory as _, Parser as _};

use crate::cli::{Cli, Command, OutputFormat};
use quorate_types::Duration;

fn parse(line: &str) -> Cli {
    Cli::try_parse_from(line.split(' ')).unwrap_or_else(|error| panic!("{line}: {error}"))
}

#[test]
fn the_definitions_fit_together() {
    Cli::command().debug_assert();
}

#[test]
fn global_flags_stand_before_or_after_the_command() {
    for line in [
        "quorate --timeout 9s -o json --endpoints a:1,b:2 kv get x",
        "quorate kv get x --timeout 9s -o json --endpoints a:1,b:2",
        "quorate kv --endpoints a:1,b:2 --output json get x --timeout 9s",
    ] {
        let globals = parse(line).globals;
        assert_eq!(globals.timeout, Some(Duration::from_secs(9)), "{line}");
        assert_eq!(globals.output, Some(OutputFormat::Json), "{line}");
        assert_eq!(globals.endpoints, Some(vec!["a:1".to_owned(), "b:2".to_owned()]), "{line}");
    }
}

#[test]
fn the_commands_of_the_contract_are_taken_as_written() {
    for line in [
        "quorate up --nodes 5 --base-port 8000 --ephemeral -- --log-level debug",
        "quorate up --data-dir d",
        "quorate node --id 1 --data-dir d --listen a --peer-listen b --admin-listen c --bootstrap \
         --initial-cluster 1=a,2=b",
        "quorate status --watch",
        "quorate kv put a 1",
        "quorate kv put a -1",
        "quorate kv list --prefix a/",
        "quorate kv list a/",
        "quorate kv watch a --prefix --from 7",
        "quorate kv txn",
        "quorate kv compact 7",
        "quorate kv retention --age 1h",
        "quorate kv import --from-etcd a:1,b:2",
        "quorate lock acquire demo --ttl 5s -- sleep 1",
        "quorate -o json lock acquire demo2 --ttl 5s --wait forever",
        "quorate lock acquire demo --wait 0s",
        "quorate lock renew demo --fencing-token 7",
        "quorate lock release demo --fencing-token 7",
        "quorate lock describe demo",
        "quorate lock list",
        "quorate lock watch demo",
        "quorate service register web --address 127.0.0.1:9000 --ttl 30s --zone z --weight 2 \
         --meta a=b --meta c=d -- true",
        "quorate discovery resolve web",
        "quorate service deregister web id",
        "quorate service register web --address h:1 --state draining",
        "quorate service forget web",
        "quorate service drain web id",
        "quorate service resume web id",
        "quorate service list",
        "quorate service watch web",
        "quorate session list --stale",
        "quorate session describe 15",
        "quorate events append orders --expect no-stream",
        "quorate events read orders",
        "quorate events subscribe orders --from start",
        "quorate events list",
        "quorate cluster transfer",
        "quorate cluster hash",
        "quorate completions bash",
        "quorate up --tls --auth --lab",
        "quorate node --join a,b --advertise a --peer-advertise b",
        "quorate kv get a",
        "quorate kv delete a",
        "quorate kv history a",
        "quorate kv rollback a 7",
        "quorate elect e -- true",
        "quorate service resolve web",
        "quorate events groups list",
        "quorate events export file",
        "quorate events import file",
        "quorate events append s --type T --format csv file",
        "quorate events consume g -- true",
        "quorate config publish c file",
        "quorate config get c",
        "quorate config diff c",
        "quorate config history c",
        "quorate config rollback c 1",
        "quorate config watch c",
        "quorate cluster settings",
        "quorate sql file",
        "quorate transactions list",
        "quorate transactions describe 6f1d7b1e000040008000000000000001-2a-7",
        "quorate transactions abort 6f1d7b1e000040008000000000000001-2a-7",
        "quorate user list",
        "quorate role list",
        "quorate token list",
        "quorate namespace list",
        "quorate auth status",
        "quorate cluster members",
        "quorate cluster add h:1",
        "quorate cluster remove 3",
        "quorate cluster replace 3",
        "quorate cluster promote 3",
        "quorate backup save file",
        "quorate bench put",
        "quorate sim",
        "quorate check file",
        "quorate lab",
    ] {
        let line = line.split_whitespace().collect::<Vec<_>>().join(" ");
        parse(&line);
    }
}

#[test]
fn what_follows_two_dashes_is_the_commands_own() {
    let cli = parse("quorate lock acquire demo -- cmd --timeout 1s -o json");
    assert_eq!(cli.globals.timeout, None);
    assert!(matches!(cli.command, Command::Lock(_)));
}
