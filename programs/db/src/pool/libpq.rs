//! The parameters of a PostgreSQL URL, with libpq's syntax, variables and files (`fe-connect.c`).
//!
//! No message shows a value: after a mistake in the syntax, any part of a URL may belong to the password.

use std::{collections::BTreeMap, env, fs, os::unix::fs::PermissionsExt as _, str::FromStr};

use percent_encoding::percent_decode_str;

use super::tls::Pem;

/// A parameter, its variable, and the values that work here. Without those, any value does.
type Parameter = (&'static str, &'static str, &'static [&'static str]);

const VERSIONS: &[&str] = &["", "tlsv1", "tlsv1.1", "tlsv1.2", "tlsv1.3"];
const MODES: &[&str] = &["disable", "allow", "prefer", "require", "verify-ca", "verify-full"];
const ROLES: &[&str] = &["any", "read-write", "read-only", "primary", "standby"];
const UNSUPPORTED: &[&str] = &[""];

/// All parameters of libpq 18 but those for OAuth, and one of sqlx.
const PARAMETERS: &[Parameter] = &[
    ("host", "PGHOST", &[]),
    ("hostaddr", "PGHOSTADDR", &[]),
    ("port", "PGPORT", &[]),
    ("dbname", "PGDATABASE", &[]),
    ("user", "PGUSER", &[]),
    ("password", "PGPASSWORD", &[]),
    ("passfile", "PGPASSFILE", &[]),
    ("options", "PGOPTIONS", &[]),
    ("application_name", "PGAPPNAME", &[]),
    ("fallback_application_name", "", &[]),
    ("client_encoding", "", &["", "auto", "utf8", "utf-8"]),
    ("connect_timeout", "PGCONNECT_TIMEOUT", &[]),
    ("keepalives", "", &[]),
    ("keepalives_idle", "", &[]),
    ("keepalives_interval", "", &[]),
    ("keepalives_count", "", &[]),
    ("tcp_user_timeout", "", &[]),
    ("target_session_attrs", "PGTARGETSESSIONATTRS", ROLES),
    ("load_balance_hosts", "PGLOADBALANCEHOSTS", &["disable"]),
    ("sslmode", "PGSSLMODE", MODES),
    ("sslrootcert", "PGSSLROOTCERT", &[]),
    ("sslcrl", "PGSSLCRL", &[]),
    ("sslcert", "PGSSLCERT", &[]),
    ("sslkey", "PGSSLKEY", &[]),
    ("sslcertmode", "PGSSLCERTMODE", &["allow", "disable"]),
    ("sslsni", "PGSSLSNI", &["0", "1"]),
    ("sslcompression", "PGSSLCOMPRESSION", &["", "0"]),
    ("sslnegotiation", "PGSSLNEGOTIATION", &["postgres"]),
    ("ssl_min_protocol_version", "PGSSLMINPROTOCOLVERSION", VERSIONS),
    ("ssl_max_protocol_version", "PGSSLMAXPROTOCOLVERSION", VERSIONS),
    ("channel_binding", "PGCHANNELBINDING", &["disable", "prefer"]),
    ("gssencmode", "PGGSSENCMODE", &["disable", "prefer"]),
    // These two apply only if the server asks for GSSAPI, which then fails.
    ("krbsrvname", "", &[]),
    ("gsslib", "", &[]),
    ("gssdelegation", "", &["0"]),
    ("min_protocol_version", "PGMINPROTOCOLVERSION", &["3.0"]),
    ("max_protocol_version", "PGMAXPROTOCOLVERSION", &["3.0", "3.2", "latest"]),
    ("replication", "", &["", "0", "false", "no", "off"]),
    ("require_auth", "PGREQUIREAUTH", UNSUPPORTED),
    ("requirepeer", "PGREQUIREPEER", UNSUPPORTED),
    ("service", "PGSERVICE", UNSUPPORTED),
    ("sslcrldir", "PGSSLCRLDIR", UNSUPPORTED),
    ("sslkeylogfile", "", UNSUPPORTED),
    ("sslpassword", "", UNSUPPORTED),
    ("statement-cache-capacity", "", &[]),
];

/// The spellings of sqlx, so that an application's URL works here too.
const ALIASES: &[(&str, &str)] = &[
    ("ssl-mode", "sslmode"),
    ("ssl-root-cert", "sslrootcert"),
    ("ssl-ca", "sslrootcert"),
    ("ssl-cert", "sslcert"),
    ("ssl-key", "sslkey"),
];

/// What to use in place of a parameter that has no support.
const REMEDIES: &[(&str, &str)] = &[
    ("channel_binding", "verify the server with sslmode=verify-full"),
    ("gssencmode", "encrypt with sslmode=verify-full"),
    ("require_auth", "verify the server with sslmode=verify-full"),
    ("service", "copy the service's parameters into the URL"),
    ("sslcrldir", "put the lists into one file for sslcrl"),
    ("sslpassword", "decrypt the key with `openssl pkey`"),
];

/// For each parameter that is set, the name under which the user gave it, and its value.
pub(super) struct Parameters(BTreeMap<&'static str, (String, String)>);

impl Parameters {
    pub(super) fn parse(url: &str) -> Result<Self, String> {
        let mut all = Self(BTreeMap::new());
        let (user, rest) = split_user(url.split_once("://").map_or(url, |(_, rest)| rest))?;
        let (user, password) = user.split_once(':').unwrap_or((user, ""));
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (servers, dbname) = rest.split_once('/').unwrap_or((rest, ""));
        let (hosts, ports): (Vec<_>, Vec<_>) = servers.split(',').map(split_port).unzip();
        let host = hosts.join(",");
        let port = ports.join(",");
        for (name, value) in [
            ("user", user),
            ("password", password),
            ("host", &host),
            ("port", &port),
            ("dbname", dbname),
        ] {
            if !value.is_empty() {
                all.0.insert(name, (name.to_owned(), decode(value)?));
            }
        }
        all.add_query(query)?;
        if all.get("options").is_some() && env::var("PGOPTIONS").is_ok_and(|set| !set.is_empty()) {
            // sqlx would send both.
            return Err("both options and PGOPTIONS are set; remove one".to_owned());
        }
        for (name, variable, _) in PARAMETERS.iter().filter(|(_, variable, _)| !variable.is_empty())
        {
            if let Some(value) = env::var_os(variable) {
                let value = value.into_string().map_err(|_| format!("{variable} is not UTF-8"))?;
                all.0.entry(name).or_insert(((*variable).to_owned(), value));
            }
        }
        if env::var("PGREQUIRESSL").is_ok_and(|value| value.starts_with('1')) {
            all.0.entry("sslmode").or_insert(("PGREQUIRESSL".to_owned(), "require".to_owned()));
        }
        all.check_choices()?;
        Ok(all)
    }

    /// The last value of a parameter counts.
    fn add_query(&mut self, query: &str) -> Result<(), String> {
        let mut follows_password = false;
        let mut settings = String::new();
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let (key, raw) =
                pair.split_once('=').ok_or("a parameter has no value; write NAME=VALUE")?;
            let key = decode(key)?;
            let value = decode(raw)?;
            // A wrong separator must not hide the next parameter in this value.
            let may_have_equals = key.starts_with("options") || key == "password";
            if raw.contains('=') && (!may_have_equals || raw.contains(['?', ';'])) {
                return Err("a value contains =; join parameters with &, or write %3D".to_owned());
            }
            if let Some(setting) =
                key.strip_prefix("options[").and_then(|key| key.strip_suffix(']'))
            {
                settings += &format!(" -c {setting}={value}");
                continue;
            }
            let (name, value) = match key.as_str() {
                "ssl" if value == "true" => ("sslmode", "require".to_owned()),
                "requiressl" if value.starts_with('1') => ("sslmode", "require".to_owned()),
                "requiressl" => ("sslmode", "prefer".to_owned()),
                key => {
                    (ALIASES.iter().find(|(alias, _)| *alias == key).map_or(key, |to| to.1), value)
                }
            };
            let Some((name, ..)) = PARAMETERS.iter().find(|(known, ..)| *known == name) else {
                return Err(unknown(
                    &key,
                    follows_password,
                    PARAMETERS.iter().map(|known| known.0),
                ));
            };
            follows_password |= *name == "password";
            let is_alias = |key: &str| ALIASES.iter().any(|(alias, _)| *alias == key);
            if let Some((earlier, _)) = self.0.insert(name, (key.clone(), value))
                && (is_alias(&earlier) || is_alias(&key))
                && earlier != key
            {
                return Err(format!("it has both {earlier} and {key}; remove one"));
            }
        }
        if !settings.is_empty() {
            self.0.entry("options").or_insert(("options".to_owned(), String::new())).1 += &settings;
        }
        Ok(())
    }

    fn check_choices(&mut self) -> Result<(), String> {
        for (name, _, choices) in PARAMETERS.iter().filter(|(.., choices)| !choices.is_empty()) {
            let Some((setting, value)) = self.0.get_mut(name) else { continue };
            value.make_ascii_lowercase();
            if choices.contains(&value.as_str()) {
                continue;
            }
            let remedy = REMEDIES.iter().find(|(unsupported, _)| unsupported == name);
            let remedy =
                remedy.map(|(_, remedy)| format!("; in its place, {remedy}")).unwrap_or_default();
            let choices =
                Vec::from_iter(choices.iter().copied().filter(|choice| !choice.is_empty()));
            return Err(match choices.join(", ") {
                none if none.is_empty() => format!("{setting} is not supported; remove it{remedy}"),
                some => format!("{setting} has an unsupported value; use one of {some}{remedy}"),
            });
        }
        Ok(())
    }

    /// An empty value hides the variable, and chooses the default.
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(|(_, value)| value.as_str()).filter(|value| !value.is_empty())
    }

    pub(super) fn is_in_url(&self, name: &str) -> bool {
        self.0.get(name).is_some_and(|(setting, _)| !setting.starts_with("PG"))
    }

    pub(super) fn list(&self, name: &str) -> Vec<&str> {
        self.get(name).map(|list| list.split(',').collect()).unwrap_or_default()
    }

    pub(super) fn number<T: FromStr>(&self, name: &str) -> Result<Option<T>, String> {
        let wrong = |_| format!("{} is no number in its range; correct it", self.0[name].0);
        self.get(name).map(|value| value.trim().parse().map_err(wrong)).transpose()
    }

    /// The file that a parameter names, or else the one in `~/.postgresql` if that exists.
    pub(super) fn file(&self, name: &str, default: &str) -> Option<Pem> {
        if let Some(value) = self.get(name) {
            return Some(Pem { setting: self.0[name].0.clone(), value: value.to_owned() });
        }
        let path = env::home_dir()?.join(".postgresql").join(default);
        path.exists().then(|| Pem { setting: name.to_owned(), value: path.display().to_string() })
    }

    /// The password for a host, a port, a database and a user.
    pub(super) fn password(&self, wanted: [&str; 4]) -> Option<String> {
        if let Some(password) = self.get("password") {
            return Some(password.to_owned());
        }
        let default = || Some(env::home_dir()?.join(".pgpass"));
        let path = self.get("passfile").map(Into::into).or_else(default)?;
        if fs::metadata(&path).ok()?.permissions().mode() & 0o77 != 0 {
            tracing::warn!(file = %path.display(), "ignoring a password file that others can access");
            return None;
        }
        fs::read_to_string(path).ok()?.lines().map(fields).find_map(|fields| {
            let matches =
                fields.iter().zip(wanted).all(|(field, part)| field == "*" || field == part);
            if matches { fields.into_iter().nth(wanted.len()) } else { None }
        })
    }
}

/// The message for an unknown parameter. It suggests a name that differs only in its end or its separators.
pub(super) fn unknown<'a>(
    key: &str,
    is_secret: bool,
    mut known: impl Iterator<Item = &'a str>,
) -> String {
    if is_secret || !key.chars().all(|char| char.is_ascii_alphanumeric() || "_-".contains(char)) {
        return "a parameter is unknown; remove it, and percent-encode the password".to_owned();
    }
    let plain = |name: &str| name.to_ascii_lowercase().replace(['-', '_'], "");
    match known.find(|name| key.len() > 3 && plain(name).starts_with(&plain(key))) {
        Some(name) => format!("the parameter {key:?} is unknown; write {name}, or remove it"),
        None => format!("the parameter {key:?} is unknown; correct or remove it"),
    }
}

/// Splits at the `@` that ends the user and the password.
fn split_user(text: &str) -> Result<(&str, &str), String> {
    let ambiguous =
        || Err("write / as %2F, ? as %3F and @ as %40 in names and passwords".to_owned());
    let head = text.split('/').next().unwrap_or_default();
    let Some(first) = head.find('@') else {
        // A password with a slash would pass as a port and a database, which errors show.
        let has_more =
            head.contains(':') && text.split('=').next().unwrap_or_default().contains('@');
        return if has_more { ambiguous() } else { Ok(("", text)) };
    };
    // libpq would take these parameters for a user's name.
    if head[..first].split_once('?').is_some_and(|(_, query)| query.contains('=')) {
        return ambiguous();
    }
    let last =
        first + head[first..].split('?').next().and_then(|part| part.rfind('@')).unwrap_or(0);
    Ok((&text[..last], &text[last + 1..]))
}

fn split_port(server: &str) -> (&str, &str) {
    match server.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((host, port)) => (host, port.strip_prefix(':').unwrap_or(port)),
        None => server.split_once(':').unwrap_or((server, "")),
    }
}

/// A plus sign is no space.
fn decode(text: &str) -> Result<String, String> {
    let is_escape = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    match percent_decode_str(text).decode_utf8() {
        Ok(plain) if text.split('%').skip(1).all(is_escape) && !plain.contains('\0') => {
            Ok(plain.into())
        }
        _ => Err("its percent-encoding is invalid; write % as %25".to_owned()),
    }
}

/// The fields of a line of the password file. A backslash escapes the next character.
fn fields(line: &str) -> Vec<String> {
    let mut fields = Vec::new();
    let mut field = String::new();
    let mut chars = line.chars();
    while let Some(char) = chars.next() {
        match char {
            ':' => fields.push(std::mem::take(&mut field)),
            '\\' => field.push(chars.next().unwrap_or(char)),
            _ => field.push(char),
        }
    }
    fields.push(field);
    fields
}
