//! Tests of the page's server in `quorate up` and `quorate lab`, without a browser.

mod access;
mod http;
mod lab;
mod permissions;
