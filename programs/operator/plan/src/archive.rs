//! Runs the archiver as a Deployment, with a user and a token of its own.
//!
//! The token is in the administrator's Secret before the cluster accepts it, and leaves it last. So
//! it shows that an archive must still be forgotten. No step deletes an object of the archive.

use crate::{
    Action, Kind, Object, Observed, Spec, Step, TOKEN_VALIDITY_SECONDS, digest, next::Next,
};

/// The name of the archiver's user in a cluster, and of its archive.
pub const ARCHIVER: &str = "kubernetes-archiver";

/// The next step towards the specification, or why the archiver does not run.
pub(crate) fn next(seen: &Observed, spec: &Spec) -> Option<Next> {
    let act = |action, message: &str| Some(Next::act(Step::Configuring, action, message));
    let existing = seen.objects.get(&Kind::Archiver);
    let has_token = seen.admin.as_ref()?.has_archive_token;
    let Some(archive) = spec.archive.clone() else {
        return match (existing, has_token) {
            (Some(_), _) => act(Action::Delete(Kind::Archiver), "stopping the archiver"),
            (None, true) => act(Action::ForgetArchive, "forgetting the archive"),
            (None, false) => None,
        };
    };
    let name = &seen.name;
    let view = seen.view()?;
    if !seen.is_open() {
        return None;
    }
    if seen.has_foreign_archiver {
        let message = format!("the Deployment {name}-archive has another owner; rename it");
        return Some(Next::report("NameInUse", message));
    }
    let expires = view.tokens.as_ref()?.archive_expires;
    if !has_token || expires.is_some_and(|at| seen.now + TOKEN_VALIDITY_SECONDS / 3 > at) {
        return act(Action::StageArchiveToken, "creating the archiver's token");
    }
    if expires.is_none() {
        return act(Action::RegisterArchiveToken, "registering the archiver's token");
    }
    let mut template = spec.template.clone();
    template.pod = template.pod.for_jobs(&spec.jobs);
    if let Some(account) = &archive.service_account_name {
        template.pod.service_account_name = account.as_str().into();
    }
    let image = template.image(&seen.repository);
    let object = Object::Archiver { archive, size: spec.size, template, image };
    if existing.is_none_or(|existing| existing.digest != digest(&object)) {
        return act(Action::Apply(Box::new(object)), "applying the Archiver");
    }
    let message = format!("no archiver runs; see `kubectl logs deployment/{name}-archive`");
    seen.archiver_failed.then(|| Next::report("ArchiveFailed", message))
}
