//! The quota and the grants of materialized views.

use std::sync::Arc;

use super::{
    create_token, create_user,
    features::{Shop, with},
    secret,
};
use crate::{Authorization, ViewState, testing::delete};
use quorate_proto::{
    auth::v1::{Access, CreateRoleRequest, Grant, Kind},
    command::v1::{PauseQuery, Reason, ResumeQuery},
    sql::v1::GetRowsRequest,
};

const VIEW: &str = "shop/v";

impl Shop {
    /// The state of a view as the user with a token sees it.
    fn view_for(&self, token: &str, name: &str) -> ViewState {
        let view = self.h.view();
        let rights = view.rights_of_token(&secret(token).unwrap().sha256).unwrap();
        let id = view.definition(name).unwrap().unwrap().id;
        view.for_viewer(Arc::new(rights)).view_state(id).unwrap().unwrap()
    }

    /// Adds a user with the token `guest` and only an access to one view.
    fn add_guest(&mut self, access: &[Access], view: &str) {
        let grants = access.iter().map(|access| Grant::exact(*access, Kind::Sql, view)).collect();
        self.h.ok(with!(CreateRoleRequest { name: "shop/guests".into(), grants }).into());
        self.h.ok(create_user("shop/guest", "shop/guests"));
        self.h.ok(create_token("shop/guest", "guest"));
    }
}

#[test]
fn a_view_at_its_quota_pauses_notifies_its_readers_and_continues_by_itself() {
    let mut shop = Shop::new(64 << 10);
    shop.add_guest(&[Access::Read], VIEW);
    shop.h.put("shop/large", &"x".repeat(30_000));
    shop.create_view(VIEW, None);
    shop.set_row(VIEW, ("a", 100), true);
    let commit_in_parts = |shop: &mut Shop| {
        for (key, is_last) in [("b", false), ("c", false), ("d", true), ("", false)] {
            shop.set_row(VIEW, (key, 6_000), is_last);
        }
    };
    commit_in_parts(&mut shop);
    // The deletion of its own first parts is no reason to try again.
    shop.wait(10_000);
    let ViewState { paused, rows, .. } = shop.view_for("shop", VIEW);
    let reason = paused.unwrap();
    assert!(rows == 1 && reason.contains("its quota is 65536"));
    assert!(reason.contains("CREATE OR REPLACE") && !reason.contains("retention"), "{reason}");
    assert!(shop.view_for("guest", VIEW).paused.unwrap().contains("has reached a quota"));

    shop.h.ok(delete("shop/large", ""));
    shop.wait(1_000);
    commit_in_parts(&mut shop);
    let ViewState { paused, rows, next_change, .. } = shop.view_for("shop", VIEW);
    assert_eq!((paused, rows, next_change), (None, 4, 4));
    shop.h.view().recount().unwrap();
}

#[test]
fn the_changes_of_a_small_view_never_fill_a_small_quota_even_for_a_query_that_lags() {
    let mut shop = Shop::new(64 << 10);
    shop.create_view(VIEW, None);
    shop.create_view("shop/lags", Some(VIEW));
    for _ in 0..200 {
        shop.set_row(VIEW, ("a", 500), true);
        shop.wait(10);
    }
    let ViewState { paused, first_change, next_change, .. } = shop.view_for("shop", VIEW);
    assert_eq!((paused, next_change, next_change - first_change), (None, 200, 15));
    shop.h.view().recount().unwrap();
}

#[test]
fn the_grant_on_a_view_reads_its_rows_and_nothing_of_its_input() {
    let mut shop = Shop::new(0);
    shop.add_guest(&[Access::Read, Access::Write], "shop/top");
    shop.create_view(VIEW, None);
    shop.create_view("shop/top", Some(VIEW));
    let (view, now) = (shop.h.view(), shop.h.machine.head().time);
    let rights = view.rights_of_token(&secret("guest").unwrap().sha256).unwrap();
    for (name, is_allowed) in [("shop/top", true), (VIEW, false)] {
        let found = view.authorize(&rights, &with!(GetRowsRequest { view: name.into() }), now);
        assert_eq!(matches!(found.unwrap(), Authorization::Allowed), is_allowed);
    }
    shop.h.ok(with!(PauseQuery { name: VIEW.into(), reason: "a quote".into() }).into());
    assert!(shop.view_for("shop", "shop/top").paused.unwrap().ends_with("\"shop/v\": a quote"));
    assert!(shop.view_for("guest", "shop/top").paused.unwrap().ends_with("view of its input"));
    shop.h.ok(with!(PauseQuery { name: "shop/top".into(), reason: "a quote".into() }).into());
    assert_eq!(shop.view_for("shop", "shop/top").paused.unwrap(), "a quote");
    assert!(shop.view_for("guest", "shop/top").paused.unwrap().starts_with("hidden"));
    let resume = with!(ResumeQuery { name: "shop/top".into() });
    assert_eq!(shop.h.log_in("guest").reason(resume.into()), Some(Reason::PermissionDenied));
}
