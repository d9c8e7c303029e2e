//! Writes each list of RPCs, commands and reasons. The file that includes a list defines its terms.

use protox::prost_reflect::{DescriptorPool, FieldDescriptor, Kind, MessageDescriptor};

use super::options::{Reason, Rpc};

/// For `quorate-proto`: the `Method` of each request, and `Unary` for those of unary RPCs.
pub(super) fn requests(rpcs: &[Rpc]) -> String {
    lines(rpcs, |rpc| {
        let request = local(&rpc.method.input());
        let response = local(&rpc.method.output());
        let method = format!(
            "const METHOD: Method = Method {{ service: {:?}, name: {:?}, path: {:?}, effect: Effect::{}, is_small: {} }};",
            rpc.method.parent_service().full_name(),
            rpc.method.name(),
            rpc.path(),
            rpc.effect,
            rpc.is_small(),
        );
        if !rpc.is_unary() {
            return format!("impl {request} {{\n    /// Its method.\n    pub {method}\n}}");
        }
        let id = if rpc.has_field("request_id") { "Some(&mut self.request_id)" } else { "None" };
        format!(
            "impl Unary for {request} {{\n    type Response = {response};\n    {method}\n    \
             fn request_id_mut(&mut self) -> Option<&mut String> {{ {id} }}\n}}"
        )
    })
}

/// For `quorate-proto`: the variants of `Outcome` and `Op`, and the macro that matches the latter.
pub(super) fn commands(pool: &DescriptorPool) -> String {
    let outcomes = lines(variants(pool, "Outcome"), |(name, message)| {
        format!("    {} => {name},", local(&message))
    });
    let ops = lines(variants(pool, "Command"), |(name, message)| {
        let id = if message.get_field_by_name("request_id").is_some() { " request_id" } else { "" };
        format!("    {name}({}){id},", local(&message))
    });
    let arms = lines(variants(pool, "Command"), |(name, _)| {
        format!("            $crate::command::v1::command::Op::{name}($command) => $body,")
    });
    format!(
        "outcomes! {{\n{outcomes}}}\n\nops! {{\n{ops}}}\n\n\
         /// Evaluates an expression with the command in an `Op`, whichever variant that is:\n\
         /// `match_op!(op, command => command.encoded_len())`.\n\
         #[macro_export]\nmacro_rules! match_op {{\n    \
         ($op:expr, $command:pat => $body:expr) => {{\n        match $op {{\n{arms}        }}\n    }};\n}}\n"
    )
}

/// For `quorate-proto`: the options of each reason.
pub(super) fn reasons(reasons: &[Reason]) -> String {
    let rows = lines(reasons, |Reason { name, code, finality, retry_after_ms }| {
        let [name, code, finality] = [name, code, finality].map(|name| camel_case(name));
        format!("    {name} => {code}, {finality}, {retry_after_ms};")
    });
    format!("reasons! {{\n{rows}}}\n")
}

/// For `quorate-api`: the requests that one command carries out.
pub(super) fn changes(pool: &DescriptorPool, rpcs: &[Rpc]) -> Result<String, String> {
    let commands = variants(pool, "Command");
    let outcomes = variants(pool, "Outcome");
    let mut rows = String::new();
    for rpc in rpcs {
        let request = Kind::Message(rpc.method.input());
        // A command is the request, or has it in its field `request`.
        let command = commands.iter().find(|(name, message)| {
            let inner = message.get_field_by_name("request").map(|field| field.kind());
            (*message == rpc.method.input() || inner.as_ref() == Some(&request))
                && outcomes.contains(&(name.clone(), rpc.method.output()))
        });
        if let Some((name, _)) = command {
            rows += &format!("    {} => {name},\n", foreign(&rpc.method.input()));
        } else if handler(rpc) == Some("change") {
            return Err(format!(
                "the RPC {} needs fields of one name in `Command` and `Outcome` of command.proto",
                rpc.method.full_name()
            ));
        }
    }
    Ok(format!("changes! {{\n{rows}}}\n"))
}

/// For `quorate-api`: the requests that one view of the state answers.
pub(super) fn reads(rpcs: &[Rpc]) -> String {
    let is_listed = |rpc: &&Rpc| rpc.kind == "READ" && (!rpc.own_handler || rpc.has_field("stale"));
    let rows = lines(rpcs.iter().filter(is_listed), |rpc| {
        let always = if rpc.has_field("stale") { "" } else { ": linearizable" };
        format!("    {}{always},", foreign(&rpc.method.input()))
    });
    format!("reads! {{\n{rows}}}\n")
}

/// For `quorate-grpc`: the row of each RPC.
pub(super) fn methods(rpcs: &[Rpc]) -> String {
    let rows = lines(rpcs, |rpc| {
        let class = rpc.class.as_deref().map(|class| format!("Class::{}, ", camel_case(class)));
        let row = rpc.kind.to_lowercase();
        let class = class.unwrap_or_default();
        format!("    rows::{row}({:?}, {class}{}),", rpc.path(), rpc.permission)
    });
    format!("methods! {{\n{rows}}}\n")
}

/// For `quorate-grpc`: a macro that adds the RPCs without handlers of their own to a service.
pub(super) fn services(rpcs: &[Rpc]) -> String {
    let by_service = rpcs.chunk_by(|a, b| a.method.parent_service() == b.method.parent_service());
    let rules = lines(by_service, |rpcs| {
        let rows = rpcs.iter().filter_map(|rpc| Some((rpc, handler(rpc)?)));
        let rows = lines(rows, |(Rpc { method, .. }, handler)| {
            let name = snake_case(method.name());
            let request = foreign(&method.input());
            format!("            r#{name}({request}) => {handler},")
        });
        let service = rpcs[0].method.parent_service().name();
        format!(
            "    ({service} unary {{ $($own:tt)* }} $($rest:tt)*) => {{\n        \
             $crate::services::translate::implement! {{ {service} unary {{\n{rows}        \
             $($own)* }} $($rest)* }}\n    }};"
        )
    });
    format!("macro_rules! service {{\n{rules}}}\n")
}

/// The method of `Api` that serves an RPC, unless its service's file names one.
fn handler(rpc: &Rpc) -> Option<&'static str> {
    match rpc.kind.as_str() {
        "READ" if !rpc.own_handler => Some("read"),
        "CHANGE" | "WAIT" if !rpc.own_handler => Some("change"),
        _ => None,
    }
}

/// The variants of the oneof in a message of `command.proto`, with their messages.
fn variants(pool: &DescriptorPool, name: &str) -> Vec<(String, MessageDescriptor)> {
    let message = pool.get_message_by_name(&format!("quorate.command.v1.{name}"));
    let oneof = message.and_then(|message| message.oneofs().next()).expect("it is declared");
    let variant = |field: FieldDescriptor| {
        (camel_case(field.name()), field.kind().as_message().expect("all are messages").clone())
    };
    oneof.fields().map(variant).collect()
}

fn lines<T>(items: impl IntoIterator<Item = T>, line: impl Fn(T) -> String) -> String {
    items.into_iter().map(|item| line(item) + "\n").collect()
}

/// The path of a message within `quorate-proto`.
fn local(message: &MessageDescriptor) -> String {
    message.full_name().replacen("quorate", "crate", 1).replace('.', "::")
}

/// The path of a message in other crates.
fn foreign(message: &MessageDescriptor) -> String {
    local(message).replacen("crate", "quorate_proto", 1)
}

/// `PinShard` for `pin_shard` or `PIN_SHARD`.
fn camel_case(name: &str) -> String {
    name.split('_').map(|word| word[..1].to_uppercase() + &word[1..].to_lowercase()).collect()
}

/// `list_users` for `ListUsers`.
fn snake_case(name: &str) -> String {
    let split =
        name.chars().flat_map(|letter| [letter.is_uppercase().then_some('_'), Some(letter)]);
    split.flatten().skip(1).collect::<String>().to_lowercase()
}
