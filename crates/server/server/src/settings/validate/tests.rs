//! Invalid settings are refused by name.

use super::*;

fn good() -> Config {
    Config {
        id: 2,
        data_dir: "data".into(),
        bootstrap: true,
        initial_cluster: "1=127.0.0.1:7411, 2=127.0.0.1:7412,3=127.0.0.1:7413".to_owned(),
        ..Config::default()
    }
}

/// The error of a valid configuration after `change`.
fn refusal(change: impl FnOnce(&mut Config)) -> String {
    let mut config = good();
    change(&mut config);
    config.validate().expect_err("must be refused").to_string()
}

#[test]
fn a_good_configuration_passes() {
    let valid = good().validate().expect("valid");
    assert_eq!(valid.initial_cluster.len(), 3);
    assert_eq!(valid.peer_advertise.as_deref(), Some("127.0.0.1:7412"));
    assert_eq!(valid.advertise, None);
}

#[test]
fn what_is_missing_is_named() {
    assert!(refusal(|c| c.admin_listen.clone_from(&c.listen)).ends_with("address of --listen"));
    assert!(refusal(|c| c.initial_cluster = "1=http://a:1".into()).contains("is not HOST:PORT"));
    assert!(refusal(|c| c.data_dir = PathBuf::new()).starts_with("--data-dir"));
    assert!(refusal(|c| c.initial_cluster = String::new()).starts_with("--bootstrap"));
    let reason = refusal(|c| (c.initial_cluster, c.restore) = (String::new(), "backup".into()));
    assert!(reason.starts_with("--restore") && reason.contains("--initial-cluster"), "{reason}");
}

#[test]
fn another_address_than_loopback_has_to_be_meant() {
    for open in ["0.0.0.0:7401", "10.1.2.3:7401", "[::]:7401"] {
        let reason = refusal(|c| c.listen = open.to_owned());
        assert!(reason.contains("--insecure-listen"), "{reason}");
        let mut config = good();
        config.listen = open.to_owned();
        config.insecure_listen = true;
        config.validate().expect("it was meant");
    }
    let mut config = good();
    config.peer_listen = "127.9.9.9:0".to_owned();
    config.validate().expect("all of 127.0.0.0/8 is loopback");
}

#[test]
fn each_adapter_needs_a_port_of_its_own_and_tls_beyond_loopback() {
    for adapter in Adapter::ALL {
        let info = adapter.info();
        for (address, reason) in [("10.0.0.1:1", "--tls-cert"), ("127.0.0.1:7401", "of --listen")] {
            let toml = format!("data_dir = 'data'\n{}_listen = '{address}'", info.name);
            let config = crate::Settings::from_toml(&toml).unwrap().over_defaults();
            let why = config.validate().expect_err("refused").to_string();
            assert!(why.starts_with(info.listen_flag) && why.contains(reason), "{why}");
        }
    }
}

#[test]
fn etcd_clients_are_given_an_address_that_they_can_reach() {
    let reached = |listen: &str, advertise: &str, etcd_advertise: &str| {
        let config = Config {
            etcd_listen: listen.to_owned(),
            advertise: advertise.to_owned(),
            etcd_advertise: etcd_advertise.to_owned(),
            insecure_listen: true,
            ..good()
        };
        config.validate().ok().and_then(|valid| valid.adapters[0].address(9))
    };
    assert_eq!(reached("[::1]:0", "db:1", "").as_deref(), Some("[::1]:9"));
    assert_eq!(reached("0.0.0.0:0", "db:1", "").as_deref(), Some("db:9"));
    assert_eq!(reached("0.0.0.0:0", "db:1", "front:2").as_deref(), Some("front:2"));
    let open = |c: &mut Config| c.etcd_listen = "0.0.0.0:0".to_owned();
    assert!(refusal(open).contains("--tls-cert"));
    let unreachable = refusal(|c| {
        open(c);
        c.insecure_listen = true;
    });
    assert!(unreachable.starts_with("--etcd-advertise"), "{unreachable}");
    assert!(refusal(|c| c.etcd_advertise = "db:2".to_owned()).contains("needs --etcd-listen"));
    let never = refusal(|c| c.etcd_progress_interval = Duration::ZERO);
    assert!(never.starts_with("--etcd-progress-interval"), "{never}");
}

#[test]
fn faults_on_purpose_stay_on_this_machine() {
    let lab = || Config { lab: true, insecure_listen: true, ..good() };
    let reason = refusal(|c| *c = Config { peer_listen: "0.0.0.0:7411".into(), ..lab() });
    assert!(reason.starts_with("--lab") && reason.contains("0.0.0.0:7411"), "{reason}");
    assert!(Config { listen: "0.0.0.0:7401".into(), ..lab() }.validate().is_ok());
    // TLS alone does not open it to clients.
    let closed = Config { lab: true, ..good() }.listener("--listen", "0.0.0.0:7401", "", true);
    assert!(closed.unwrap_err().to_string().starts_with("--lab"));
    assert!(Config { lab: true, ..good() }.validate().is_ok());
}

#[test]
fn an_unreachable_address_is_not_advertised() {
    assert!(refusal(|c| c.advertise = "0.0.0.0:7401".into()).starts_with("--advertise"));
    assert!(refusal(|c| c.advertise = "host:0".into()).starts_with("--advertise"));
    assert!(refusal(|c| c.peer_advertise = "host".into()).starts_with("--peer-advertise"));
}

#[test]
fn the_members_must_fit() {
    let cases = [
        ("1=127.0.0.1:1", "does not contain this node, 2"),
        ("2=127.0.0.1:1,2=127.0.0.1:2", "listed twice"),
        ("1=127.0.0.1:1,2=127.0.0.1:1", "listed twice"),
        ("2", "is not ID=HOST:PORT"),
        ("0=127.0.0.1:1,2=127.0.0.1:2", "is not ID=HOST:PORT"),
        ("2=nowhere", "is not HOST:PORT"),
    ];
    for (members, expected) in cases {
        let reason = refusal(|c| c.initial_cluster = members.to_owned());
        assert!(reason.starts_with("--initial-cluster") && reason.contains(expected), "{reason}");
    }
}

#[test]
fn spans_go_to_a_collector_only_where_the_program_can_send_them() {
    let reason = refusal(|c| c.otlp_endpoint = "collector:4317".into());
    assert!(reason.starts_with("--otlp-endpoint"), "{reason}");
    let fit = Config { otlp_endpoint: "http://127.0.0.1:4317".into(), ..good() };
    assert_eq!(fit.validate().is_ok(), cfg!(feature = "otel"));
    let reason = |endpoint, has_otel| check_collector(endpoint, has_otel).unwrap_err().to_string();
    for endpoint in ["collector:4317", "http://collector:70000", "http://10.0.0.256"] {
        assert!(reason(endpoint, true).contains("is not http://HOST:PORT"));
    }
    assert!(reason("https://h:4317", true).contains("http://"));
    assert!(reason("http://h:4317", false).contains("--features otel"));
    assert!(check_collector("http://h:4317", true).is_ok());
}

#[test]
fn timeouts_leave_time_for_heartbeats() {
    let ms = Duration::from_millis;
    assert!(refusal(|c| c.heartbeat_interval = ms(1)).starts_with("--heartbeat-interval"));
    assert!(refusal(|c| c.heartbeat_interval = ms(101)).starts_with("--election-timeout-min"));
    assert!(refusal(|c| c.election_timeout_max = ms(300)).starts_with("--election-timeout-max"));
    assert!(refusal(|c| c.scrub_interval = ms(1)).starts_with("--scrub-interval"));
    assert!(refusal(|c| c.retained_log_bytes = 0).starts_with("--retained-log-bytes"));
    assert!(refusal(|c| c.snapshot_rate = 1_000).starts_with("--snapshot-rate"));
    assert!(refusal(|c| c.zone = "z".repeat(257)).starts_with("--zone"));
    assert!(refusal(|c| c.weight = 0).starts_with("--weight"));
    assert!(refusal(|c| c.weight = 65_536).starts_with("--weight"));
    assert!(refusal(|c| c.calls_max = 0).starts_with("--calls-max"));
    assert!(refusal(|c| c.streams_max = 0).starts_with("--streams-max"));
    assert!(refusal(|c| c.message_bytes_max = 1).starts_with("--message-bytes-max"));
}

#[test]
fn a_node_that_joins_needs_no_id_but_an_address_for_its_peers() {
    let joining = || Config { data_dir: "d".into(), join: "a:1, b:2".into(), ..Config::default() };
    assert_eq!(joining().validate().expect("valid").join, ["a:1", "b:2"]);
    assert!(refusal(|c| *c = Config { join: "a".into(), ..joining() }).starts_with("--join: `a`"));
    let open = Config { peer_listen: "0.0.0.0:1".into(), insecure_listen: true, ..joining() };
    assert!(refusal(|c| *c = open).starts_with("--peer-advertise"));
}

#[test]
fn one_file_serves_founders_and_later_members() {
    let text =
        "data_dir = 'd'\nbootstrap = true\njoin = ['c:3']\ninitial_cluster = ['1=a:1', '2=b:2']";
    let valid = |id, peer_advertise: &str, restore: &str| {
        let file = crate::Settings::from_toml(text).expect("valid").over_defaults();
        let (peer_advertise, restore) = (peer_advertise.into(), restore.into());
        let valid = Config { id, peer_advertise, restore, ..file }.validate();
        valid.map(|config| (config.id.value(), config.founds)).map_err(|error| error.to_string())
    };
    let found = |id, founds| Ok((id, founds));
    assert_eq!(valid(0, "b:2", ""), found(2, true));
    assert_eq!(valid(0, "b:2", "backup"), found(2, true));
    assert_eq!(valid(0, "d:4", ""), found(0, false));
    assert_eq!(valid(4, "b:2", ""), found(4, false));
    assert!(valid(0, "d:4", "backup").unwrap_err().ends_with("this node's address, d:4"));
}

#[test]
fn an_ipv6_address_before_a_port_needs_no_brackets() {
    let text = "data_dir = 'd'\ninsecure_listen = true\nlisten = ':::7401'\nadvertise = 'fd00::1:7401'\n\
                peer_listen = 'fd00:0:0:0:0:0:0:1:7411'\nkafka_listen = ':::9092'\nbootstrap = true\n\
                initial_cluster = '1=fd00::1:7411,2=[fd00::2]:7411'\njoin = 'fd00::2:7411'";
    let valid = crate::Settings::from_toml(text).unwrap().over_defaults().validate().unwrap();
    assert_eq!((valid.listen.to_string(), valid.id.value()), ("[::]:7401".to_owned(), 1));
    assert_eq!(valid.advertise.unwrap(), "[fd00::1]:7401");
    assert_eq!(valid.adapters[0].address(9).unwrap(), "[fd00::1]:9");
    assert_eq!(valid.join, ["[fd00::2]:7411"]);
    assert_eq!(parse_ip_port("[10.0.0.1]:1").unwrap().to_string(), "10.0.0.1:1");
    for without_port in ["::1", "fd00::1", "fd00:0:0:0:0:0:0:1", "::1:70000", "[::1]"] {
        assert!(refusal(|c| c.listen = without_port.into()).contains("is not IP:PORT"));
        assert!(refusal(|c| c.advertise = without_port.into()).contains("is not HOST:PORT"));
    }
    assert!(refusal(|c| c.advertise = ":::7401".into()).contains("others can connect to"));
}
