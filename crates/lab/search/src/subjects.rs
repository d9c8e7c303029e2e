//! Callers with a JWT: their issuer and bindings, their identities, and the invariant of bindings.

use crate::{
    member::Error,
    requests::{ISSUER, TENANTS},
};
use quorate_proto::{
    auth::v1::{
        Binding, CreateIssuerRequest, ListBindingsRequest, ListRolesRequest, Match, PublicKey,
        SetBindingRequest,
    },
    command::v1::{CreateIssuer, JwtIdentity, ReportIssuerKeys, command::Op},
};
use quorate_state_machine::View;

/// Registers the issuer. The group of one tenant gets its user, and that of the other its role.
pub(crate) fn setup() -> [Op; 3] {
    let name = ISSUER.into();
    let url = "https://a".into();
    let audiences = vec!["a".into()];
    let request = Some(CreateIssuerRequest { name, url, audiences, ..Default::default() });
    let bind = |tenant: &str, user, roles| {
        let issuer = ISSUER.into();
        let name = tenant.into();
        let kind = Match::Group.into();
        let binding = Some(Binding { issuer, r#match: kind, name, user, roles });
        Op::SetBinding(SetBindingRequest { binding, ..Default::default() })
    };
    [
        Op::CreateIssuer(CreateIssuer { request, keys: vec![PublicKey::default()], salt: 0 }),
        bind(TENANTS[0], format!("{}/app", TENANTS[0]), Vec::new()),
        bind(TENANTS[1], String::new(), vec![format!("{}/admin", TENANTS[1])]),
    ]
}

/// What a node would verify now of a token of a tenant, which expires within a second.
pub(crate) fn identity(view: &View, tenant: usize) -> Option<JwtIdentity> {
    let row = view.issuer_rows().ok()?.into_iter().find(|row| row.issuer.name == ISSUER)?;
    let head = view.head().ok()?;
    Some(JwtIdentity {
        // The top bit is set, as by the real verifier. The rest is unique per issuer and tenant.
        user_id: 1 << 63 | row.created << 1 | tenant as u64,
        issuer: row.issuer.name,
        issuer_epoch: row.epoch,
        expires_ms: head.time.before(head.time_offset).as_millis() + 1_000,
        subject: format!("a:{tenant}"),
        groups: vec![TENANTS[tenant].to_owned()],
        ..JwtIdentity::default()
    })
}

/// Reports a failed fetch for each issuer. Random reports seldom have its revision.
pub(crate) fn reports(view: &View) -> Result<Vec<Op>, Error> {
    let reports = view.issuer_rows()?.into_iter().map(|row| ReportIssuerKeys {
        name: row.issuer.name,
        revision: row.revision,
        keys: Vec::new(),
        error: "no answer".to_owned(),
    });
    Ok(reports.map(Op::ReportIssuerKeys).collect())
}

/// Checks that the user and the roles of each binding exist, so that no later one inherits it.
pub(crate) fn check(view: &View) -> Result<(), Error> {
    for row in view.issuer_rows()? {
        let request = ListBindingsRequest { issuer: row.issuer.name, ..Default::default() };
        let bindings = quorate_state_machine::catch_refusal(view.bindings(&request))?;
        for binding in bindings.unwrap_or_default().bindings {
            let mut exists =
                binding.user.is_empty() || view.rights_of_user(&binding.user)?.is_known();
            for role in &binding.roles {
                let request = ListRolesRequest { prefix: role.clone(), ..Default::default() };
                exists &=
                    view.roles(&request)?.roles.first().is_some_and(|first| first.name == *role);
            }
            if !exists {
                return Err(format!("{binding:?} names a deleted user or role").into());
            }
        }
    }
    Ok(())
}
