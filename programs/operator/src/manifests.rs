//! The manifests of the objects that a `QuorateCluster` owns.
//!
//! A change here reaches a pod only at its next restart, and causes none. The selector, the name of
//! the claims and the data directories must stay as they are.

use quorate_operator_plan::{
    ARCHIVER, Archive, Backup, Kind, Listener, Object, Record, Restore, SHUTDOWN_DELAY_SECONDS,
    Spec, Template, merged,
};
use serde_json::{Value, json};

use crate::names::{
    ADMIN_PORT, ARCHIVE_TOKEN, ARCHIVER_OF, CA, CERTIFICATE, CLIENT_PORT, CLUSTER, CONTAINER,
    FOUNDING, IDENTITY, IMAGE, KEY, Names, PEER_PORT, RECORD, REVISION, TOKEN, VERSION,
};
use crate::platform::{UserIds, address, api_origin};

// Where the volumes are mounted.
const DATA: &str = "/var/lib/quorate";
const SETTINGS: &str = "/etc/quorate/settings";
const TLS: &str = "/etc/quorate/tls";
const ADMIN: &str = "/etc/quorate/admin";
const ACCOUNT: &str = "/etc/quorate/account";
const RESTORE: &str = "/etc/quorate/restore";
const BACKUPS: &str = "/backups";

/// The user and group of the images.
const USER: u32 = 65532;

/// The time that a node has to stop, after its shutdown delay.
const STOP_SECONDS: u64 = 20;

/// Ends a backup that hangs, in time for the next daily one.
const BACKUP_DEADLINE_SECONDS: u32 = 12 * 3600;

pub struct Manifests<'a> {
    pub names: &'a Names,
    /// Only for the fields that cannot change.
    pub spec: &'a Spec,
    pub user_ids: UserIds,
}

impl Manifests<'_> {
    /// The manifest without its type and metadata.
    pub fn body(&self, object: &Object) -> Value {
        let selector = self.selector();
        match object {
            Object::Settings { record, level_max, restore } => {
                json!({ "data": self.settings(record, *level_max, restore.as_ref()) })
            }
            Object::NodeService => json!({ "spec": {
                "clusterIP": "None",
                // The nodes must reach each other before they are ready.
                "publishNotReadyAddresses": true,
                "selector": selector,
                "ports": service_ports(NODE_PORTS),
            }}),
            Object::Budget => json!({ "spec": {
                "maxUnavailable": 1,
                // Without a quorum no pod is ready, and a drain would wait indefinitely.
                "unhealthyPodEvictionPolicy": "AlwaysAllow",
                "selector": { "matchLabels": selector },
            }}),
            Object::StatefulSet { replicas, template, image, founding, restore } => {
                json!({ "spec": {
                    "replicas": replicas,
                    "serviceName": self.names.object(Kind::NodeService).1,
                    // No pod becomes ready without a quorum.
                    "podManagementPolicy": "Parallel",
                    "updateStrategy": { "type": "OnDelete" },
                    "selector": { "matchLabels": selector },
                    "template": self.node_pod(template, image, *founding, restore.as_ref()),
                    "volumeClaimTemplates": [{ "metadata": { "name": "data" }, "spec": self.claim() }],
                }})
            }
            Object::ClientService { listeners } => {
                let ports = [NODE_PORTS[0]].into_iter().chain(listeners.iter().map(port));
                json!({ "spec": { "selector": selector, "ports": service_ports(ports) } })
            }
            Object::BackupJob { backup, template, image } => json!({ "spec": {
                "schedule": backup.schedule,
                "timeZone": "Etc/UTC",
                "concurrencyPolicy": "Forbid",
                "jobTemplate": { "spec": {
                    "activeDeadlineSeconds": BACKUP_DEADLINE_SECONDS,
                    "template": self.backup_pod(backup, template, image),
                }},
            }}),
            Object::Archiver { archive, size, template, image } => json!({ "spec": {
                "replicas": 1,
                // After a change of the URL, two archivers would report different archives under one name.
                "strategy": { "type": "Recreate" },
                "selector": { "matchLabels": { ARCHIVER_OF: self.names.name } },
                "template": self.archiver_pod(archive, *size, template, image),
            }}),
        }
    }

    /// The specification of a claim.
    pub fn claim(&self) -> Value {
        json!({
            "accessModes": ["ReadWriteOnce"],
            "storageClassName": self.spec.storage.storage_class_name,
            "resources": { "requests": { "storage": self.spec.storage.size } },
        })
    }

    fn selector(&self) -> Value {
        json!({ CLUSTER: self.names.name })
    }

    /// A file for each pod, with what differs between pods or changes without a restart.
    fn settings(
        &self,
        record: &Record,
        level_max: Option<u32>,
        restore: Option<&Restore>,
    ) -> Value {
        let mut data = json!({ RECORD: json!(record).to_string() });
        for (index, seat) in &record.seats {
            // With its id in the settings, an empty disk can never join as an additional member.
            let id = seat.member;
            let mut settings =
                vec![("id", json!(id)), ("data_dir", json!(format!("{DATA}/member-{id}")))];
            settings.extend(level_max.map(|level| ("feature_level_max", json!(level))));
            if record.founded {
                let first = [0, 1, 2].map(|index| self.names.peer_address(index));
                settings.push(("join", json!(first)));
            } else {
                let founder = format!("{id}={}", self.names.peer_address(*index));
                settings.push(("initial_cluster", json!([founder])));
                settings.push(("admin_token_file", json!(format!("{ADMIN}/{TOKEN}"))));
                settings.push(match restore {
                    Some(restore) => ("restore", json!(format!("{BACKUPS}/{}", restore.path))),
                    None => ("bootstrap", json!(true)),
                });
            }
            // These values have the same form in JSON and TOML.
            let lines: String =
                settings.iter().map(|(key, value)| format!("{key} = {value}\n")).collect();
            data[format!("{}.toml", self.names.pod(*index))] = format!("[node]\n{lines}").into();
        }
        data
    }

    fn node_flags(&self, template: &Template) -> Vec<String> {
        let host = format!("$(POD_NAME).{}", self.names.domain());
        let own = |port: u16| address("$(POD_IP)", port);
        let mut flags = vec![
            "node".to_owned(),
            format!("--config={SETTINGS}/$(POD_NAME).toml"),
            format!("--listen={}", own(CLIENT_PORT)),
            format!("--advertise={host}:{CLIENT_PORT}"),
            format!("--peer-listen={}", own(PEER_PORT)),
            format!("--peer-advertise={host}:{PEER_PORT}"),
            format!("--admin-listen={}", own(ADMIN_PORT)),
            // For the admin port. All others have certificates.
            "--insecure-listen".to_owned(),
            format!("--tls-cert={TLS}/{CERTIFICATE}"),
            format!("--tls-key={TLS}/{KEY}"),
            format!("--peer-tls-cert={TLS}/{CERTIFICATE}"),
            format!("--peer-tls-key={TLS}/{KEY}"),
            format!("--peer-tls-ca={TLS}/{CA}"),
            // A given CA may sign for others too, which must not become peers.
            format!("--peer-tls-name={}", self.names.host(0)),
        ];
        for listener in &template.listeners {
            let (name, port) = port(listener);
            flags.push(format!("--{name}-listen={}", own(port)));
            let advertised = match listener {
                Listener::Etcd | Listener::Kafka => host.clone(),
                Listener::Xds => self.names.service_host(),
                Listener::Flagd | Listener::Http => continue,
            };
            flags.push(format!("--{name}-advertise={advertised}:{port}"));
        }
        if template.service_accounts.is_some() {
            flags.push(format!("--issuer-credentials={}={ACCOUNT}/{TOKEN}", api_origin()));
        }
        flags.extend(template.flags().expect("the settings were checked"));
        flags
    }

    fn node_pod(
        &self,
        template: &Template,
        image: &str,
        founding: bool,
        restore: Option<&Restore>,
    ) -> Value {
        let names = self.names;
        let tls = self.spec.tls.secret_name.clone().unwrap_or_else(|| names.tls());
        let settings = json!({ "configMap": { "name": names.object(Kind::Settings).1 } });
        let mut volumes = vec![
            ("settings", SETTINGS, settings),
            ("tls", TLS, secret(&tls, &[CERTIFICATE, KEY, CA])),
        ];
        volumes.extend(founding.then(|| ("admin", ADMIN, secret(&names.admin(), &[TOKEN]))));
        // The API server gives its keys only to a caller with a token of its own audience.
        let token =
            json!({ "projected": { "sources": [{ "serviceAccountToken": { "path": TOKEN } }] } });
        volumes.extend(template.service_accounts.is_some().then_some(("account", ACCOUNT, token)));
        // The founder verifies the backup in a temporary file beside it.
        volumes.extend(restore.map(|restore| ("backups", BACKUPS, claim(&restore.claim_name))));
        let mut flags = self.node_flags(template);
        if let Some(name) = restore.and_then(|restore| restore.identity_secret_name.as_ref()) {
            volumes.push(("restore", RESTORE, secret(name, &[IDENTITY])));
            flags.push(format!("--identity={RESTORE}/{IDENTITY}"));
        }
        let mut pod = self.pod(template, image, flags, volumes);
        let delay = template.shutdown_delay_seconds().expect("the settings were checked");
        pod["terminationGracePeriodSeconds"] = (delay + STOP_SECONDS).into();
        pod["topologySpreadConstraints"] = self.spread(&template.pod.topology_spread_constraints);

        let container = &mut pod["containers"][0];
        let field = |name, path| json!({ "name": name, "valueFrom": { "fieldRef": { "fieldPath": path } } });
        let ports = NODE_PORTS.into_iter().chain(template.listeners.iter().map(port));
        // Unlike a flag, a variable does not stop a release that lacks the setting.
        let delay = json!({ "name": "QUORATE_SHUTDOWN_DELAY", "value": format!("{SHUTDOWN_DELAY_SECONDS}s") });
        container["env"] =
            json!([field("POD_NAME", "metadata.name"), field("POD_IP", "status.podIP"), delay]);
        container["ports"] =
            ports.map(|(name, port)| json!({ "name": name, "containerPort": port })).collect();
        // Ten minutes for recovering the log, or an hour for a restore.
        container["startupProbe"] =
            probe("/startupz", 2, if restore.is_some() { 1800 } else { 300 });
        container["livenessProbe"] = probe("/livez", 10, 6);
        container["readinessProbe"] = probe("/readyz", 2, 3);
        let mounts = container["volumeMounts"].as_array_mut().expect("a pod has mounts");
        mounts.push(json!({ "name": "data", "mountPath": DATA }));

        let annotations = json!({
            REVISION: template.revision(),
            VERSION: template.version,
            IMAGE: image,
            FOUNDING: founding.to_string(),
        });
        let labels = json!(names.metadata(String::new(), false).labels);
        let metadata = json!({
            "labels": merged(template.pod.pod_labels.clone(), &labels),
            "annotations": merged(template.pod.pod_annotations.clone(), &annotations),
        });
        json!({ "metadata": metadata, "spec": pod })
    }

    /// The given constraints, or else the default ones. Without a selector, one would have no effect.
    fn spread(&self, given: &Value) -> Value {
        let by = |key: &str, otherwise: &str| {
            json!({
                "topologyKey": key,
                "maxSkew": 1,
                "whenUnsatisfiable": otherwise,
                "nodeTaintsPolicy": "Honor",
            })
        };
        let mut all = given.as_array().cloned().unwrap_or_else(|| {
            vec![
                by("kubernetes.io/hostname", "DoNotSchedule"),
                by("topology.kubernetes.io/zone", "ScheduleAnyway"),
            ]
        });
        for constraint in all.iter_mut().filter(|one| one["labelSelector"].is_null()) {
            constraint["labelSelector"] = json!({ "matchLabels": self.selector() });
        }
        all.into()
    }

    /// The pod has only the user's labels, so that no Service or budget of the operator selects it.
    fn backup_pod(&self, backup: &Backup, template: &Template, image: &str) -> Value {
        let mut args = vec![
            "backup".to_owned(),
            "save".to_owned(),
            format!("--keep={}", backup.keep),
            format!("--endpoints={}:{CLIENT_PORT}", self.names.service_host()),
            format!("--tls-ca={ADMIN}/{CA}"),
            format!("--token-file={ADMIN}/{TOKEN}"),
            format!("{BACKUPS}/{}", self.names.name),
        ];
        let mut volumes = vec![
            ("admin", ADMIN, secret(&self.names.admin(), &[TOKEN, CA])),
            ("backups", BACKUPS, claim(&backup.claim_name)),
        ];
        args.extend(backup.encrypt_to.iter().map(|key| format!("--encrypt-to={key}")));
        // The image's temporary directory, for the plaintext.
        let temporary = ("temporary", DATA, json!({ "emptyDir": {} }));
        volumes.extend((!backup.encrypt_to.is_empty()).then_some(temporary));
        let mut pod = self.pod(template, image, args, volumes);
        pod["restartPolicy"] = "Never".into();
        let options = &template.pod;
        let metadata =
            json!({ "labels": options.pod_labels, "annotations": options.pod_annotations });
        json!({ "metadata": metadata, "spec": pod })
    }

    /// The pod lacks the label of the nodes, and gets only its own token.
    fn archiver_pod(
        &self,
        archive: &Archive,
        size: u32,
        template: &Template,
        image: &str,
    ) -> Value {
        let names = self.names;
        // Only some nodes may still have the entries that it needs, so it must reach each.
        let nodes = (0..size).map(|index| format!("{}:{CLIENT_PORT}", names.host(index)));
        let service = format!("{}:{CLIENT_PORT}", names.service_host());
        let mut args = vec![
            "archive".to_owned(),
            "run".to_owned(),
            format!("--endpoints={}", Vec::from_iter(nodes.chain([service])).join(",")),
            format!("--tls-ca={ADMIN}/{CA}"),
            format!("--token-file={ADMIN}/{ARCHIVE_TOKEN}"),
            format!("--to={}", archive.url),
            format!("--name={ARCHIVER}"),
        ];
        args.extend(archive.retention.iter().map(|time| format!("--retention={time}")));
        args.extend(archive.encrypt_to.iter().map(|key| format!("--encrypt-to={key}")));
        let volumes = vec![("admin", ADMIN, secret(&names.admin(), &[ARCHIVE_TOKEN, CA]))];
        let mut pod = self.pod(template, image, args, volumes);
        if let Some(name) = &archive.secret_name {
            pod["containers"][0]["envFrom"] = json!([{ "secretRef": { "name": name } }]);
        }
        let labels = merged(template.pod.pod_labels.clone(), &json!({ ARCHIVER_OF: names.name }));
        let metadata = json!({ "labels": labels, "annotations": template.pod.pod_annotations });
        json!({ "metadata": metadata, "spec": pod })
    }

    /// A pod that by default meets the restricted Pod Security Standard. A volume is a name, a path and
    /// a source.
    fn pod(
        &self,
        template: &Template,
        image: &str,
        args: Vec<String>,
        volumes: Vec<(&str, &str, Value)>,
    ) -> Value {
        let (mounts, volumes): (Vec<_>, Vec<_>) = (volumes.into_iter())
            .map(|(name, path, mut source)| {
                source["name"] = name.into();
                (json!({ "name": name, "mountPath": path }), source)
            })
            .unzip();
        let mut pod_security = json!({
            "runAsNonRoot": true,
            "fsGroupChangePolicy": "OnRootMismatch",
            "seccompProfile": { "type": "RuntimeDefault" },
        });
        if self.user_ids == UserIds::Fixed {
            for id in ["runAsUser", "runAsGroup", "fsGroup"] {
                pod_security[id] = USER.into();
            }
        }
        let security = json!({
            "allowPrivilegeEscalation": false,
            "readOnlyRootFilesystem": true,
            "capabilities": { "drop": ["ALL"] },
        });
        let options = &template.pod;
        json!({
            "automountServiceAccountToken": false,
            // The variables of a Service named quorate would begin with QUORATE_, as settings do.
            "enableServiceLinks": false,
            "nodeSelector": options.node_selector,
            "tolerations": options.tolerations,
            "affinity": options.affinity,
            "topologySpreadConstraints": options.topology_spread_constraints,
            "priorityClassName": options.priority_class_name,
            "serviceAccountName": options.service_account_name,
            "imagePullSecrets": options.image_pull_secrets,
            "dnsPolicy": options.dns_policy,
            "dnsConfig": options.dns_config,
            "securityContext": merged(pod_security, &options.pod_security_context),
            "containers": [{
                "name": CONTAINER,
                "image": image,
                "resources": options.resources_as_text(),
                "args": args,
                "terminationMessagePolicy": "FallbackToLogsOnError",
                "securityContext": merged(security, &options.security_context),
                "volumeMounts": mounts,
            }],
            "volumes": volumes,
        })
    }
}

const NODE_PORTS: [(&str, u16); 3] =
    [("client", CLIENT_PORT), ("peer", PEER_PORT), ("admin", ADMIN_PORT)];

fn port(listener: &Listener) -> (&'static str, u16) {
    match listener {
        Listener::Etcd => ("etcd", 7431),
        Listener::Kafka => ("kafka", 7441),
        Listener::Xds => ("xds", 7461),
        Listener::Flagd => ("flagd", 7471),
        Listener::Http => ("http", 7481),
    }
}

/// The targets are names, so a new listener gets traffic only on the pods that have it.
fn service_ports(ports: impl IntoIterator<Item = (&'static str, u16)>) -> Value {
    let ports = ports.into_iter();
    ports.map(|(name, port)| json!({ "name": name, "port": port, "targetPort": name })).collect()
}

fn probe(path: &str, period_seconds: u32, failures: u32) -> Value {
    json!({
        "httpGet": { "path": path, "port": "admin" },
        "periodSeconds": period_seconds,
        "timeoutSeconds": period_seconds.min(5),
        "failureThreshold": failures,
    })
}

/// A volume with only these keys of a Secret.
fn secret(name: &str, keys: &[&str]) -> Value {
    let items: Value = keys.iter().map(|key| json!({ "key": key, "path": key })).collect();
    json!({ "secret": { "secretName": name, "items": items, "defaultMode": 0o440 } })
}

fn claim(name: &str) -> Value {
    json!({ "persistentVolumeClaim": { "claimName": name } })
}
