//! Reads the options of `options.proto` from the descriptors, and rejects missing ones.

use protox::prost_reflect::{
    DescriptorPool, DynamicMessage, EnumValueDescriptor, MethodDescriptor, ReflectMessage as _,
};

/// An RPC of the client port. Enum values are named as in the proto: `FINITE_STREAM`.
pub(super) struct Rpc {
    pub(super) method: MethodDescriptor,
    pub(super) kind: String,
    /// Absent if the RPC is exempt.
    pub(super) class: Option<String>,
    pub(super) permission: String,
    /// The variant of `quorate_proto::Effect`.
    pub(super) effect: &'static str,
    pub(super) own_handler: bool,
}

impl Rpc {
    /// All of them. The peer port has neither admission nor clients.
    pub(super) fn all(pool: &DescriptorPool) -> Result<Vec<Self>, String> {
        let services =
            pool.services().filter(|service| service.package_name() != "quorate.raft.v1");
        let mut services = Vec::from_iter(services);
        services.sort_by_key(|service| service.full_name().to_owned());
        let methods = services.iter().flat_map(|service| service.methods());
        let read = |method: MethodDescriptor| {
            Self::read(&method).map_err(|why| format!("the RPC {} {why}", method.full_name()))
        };
        methods.map(read).collect()
    }

    fn read(method: &MethodDescriptor) -> Result<Self, String> {
        let options = extension(&method.options(), "method")?;
        let level = value(&method.options(), "idempotency_level").ok();
        let repeat = value(&options, "repeat").ok();
        let effect = match (level.as_deref(), repeat.as_deref()) {
            (Some("NO_SIDE_EFFECTS"), None) => "Read",
            (Some("IDEMPOTENT"), None) | (None, Some("WITH_ID")) => "Write",
            (None, Some("NEVER")) => "Once",
            _ => return Err("needs either the option `idempotency_level` or `repeat`".into()),
        };
        let kind = value(&options, "kind")?;
        let rpc = Self {
            method: method.clone(),
            class: (kind != "EXEMPT").then(|| value(&options, "class")).transpose()?,
            kind,
            permission: value(&options, "permission")?,
            effect,
            own_handler: options.has_field_by_name("own_handler"),
        };
        if rpc.is_unary() && rpc.has_field("request_id") != (repeat.as_deref() == Some("WITH_ID")) {
            return Err("needs both `repeat: WITH_ID` and a `request_id`, or neither".into());
        }
        Ok(rpc)
    }

    pub(super) fn is_unary(&self) -> bool {
        !self.method.is_client_streaming() && !self.method.is_server_streaming()
    }

    /// Whether it returns at once, renews nothing and lists nothing.
    pub(super) fn is_small(&self) -> bool {
        matches!(self.kind.as_str(), "READ" | "CHANGE")
            && matches!(self.class.as_deref(), Some("LOCKS" | "KEYS"))
    }

    /// Whether its request has this field.
    pub(super) fn has_field(&self, name: &str) -> bool {
        self.method.input().get_field_by_name(name).is_some()
    }

    pub(super) fn path(&self) -> String {
        format!("/{}/{}", self.method.parent_service().full_name(), self.method.name())
    }
}

/// A value of `Reason`.
pub(super) struct Reason {
    /// Without the enum's prefix: `NOT_LEADER`.
    pub(super) name: String,
    pub(super) code: String,
    pub(super) finality: String,
    pub(super) retry_after_ms: u32,
}

impl Reason {
    pub(super) fn all(pool: &DescriptorPool) -> Result<Vec<Self>, String> {
        let reasons = pool.get_enum_by_name("quorate.command.v1.Reason").expect("it is declared");
        let read = |reason: EnumValueDescriptor| {
            Self::read(&reason).map_err(|why| format!("the reason {} {why}", reason.name()))
        };
        reasons.values().map(read).collect()
    }

    fn read(reason: &EnumValueDescriptor) -> Result<Self, String> {
        let options = extension(&reason.options(), "refusal")?;
        let delay = options.get_field_by_name("retry_after_ms").and_then(|delay| delay.as_u32());
        Ok(Self {
            name: reason.name().trim_start_matches("REASON_").to_owned(),
            code: value(&options, "code")?,
            finality: value(&options, "finality")?,
            retry_after_ms: delay.expect("it is declared as a number"),
        })
    }
}

/// The extension of `options.proto` with this name.
fn extension(options: &DynamicMessage, name: &str) -> Result<DynamicMessage, String> {
    let name = format!("quorate.options.v1.{name}");
    let found = options.extensions().find(|(extension, _)| extension.full_name() == name);
    let message = found.and_then(|(_, value)| value.as_message().cloned());
    message.ok_or_else(|| format!("needs the option ({name})"))
}

/// The name of the enum value in a field. The value 0 counts as missing.
fn value(options: &DynamicMessage, name: &str) -> Result<String, String> {
    let field = options.descriptor().get_field_by_name(name).expect("it is declared");
    let number = options.get_field(&field).as_enum_number().filter(|number| *number != 0);
    let value = number.and_then(|number| field.kind().as_enum()?.get_value(number));
    value.map(|value| value.name().to_owned()).ok_or_else(|| format!("needs the option `{name}`"))
}
