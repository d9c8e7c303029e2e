//! Stands for `page.rs` in a build without the laboratory, which has no web page.

use tokio::sync::mpsc;

use crate::local::up::{Error, UpOptions};
use quorate_client::Client;

#[derive(Debug)]
pub(super) struct Listener;

#[derive(Debug)]
pub(super) struct Server;

#[derive(Debug)]
pub(super) enum Order {}

impl Server {
    pub(super) async fn stop(self) {}
}

pub(super) async fn bind(_: &UpOptions) -> Result<Listener, Error> {
    Ok(Listener)
}

pub(super) const fn url(_: &Listener) -> Option<&str> {
    None
}

pub(super) fn serve(_: Listener, _: Client, _: &UpOptions) -> (Server, mpsc::Receiver<Order>) {
    (Server, mpsc::channel(1).1)
}
