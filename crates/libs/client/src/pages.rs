//! The loop over the pages of a list: each response has the token for the next request (AIP-158).

use quorate_proto::{self as pb, Unary};

use crate::{Client, Error};

/// The request of a list whose response has a `next_page_token`.
pub trait Paged: Unary + Clone {
    /// The request for the page after this one; `None` if it is the last.
    fn after(self, page: &Self::Response) -> Option<Self>;

    /// Adds the items of the next page to those of the earlier ones.
    fn append(all: &mut Self::Response, page: Self::Response);
}

/// Each line names a request, the items of its response, and the fields in which the last page counts.
macro_rules! paged {
    ($($request:ty => $items:ident $(+ $beside:ident)? $(, $latest:ident)*;)*) => {$(
        impl Paged for $request {
            fn after(self, page: &Self::Response) -> Option<Self> {
                let page_token = page.next_page_token.clone();
                (!page_token.is_empty()).then_some(Self { page_token, ..self })
            }

            fn append(all: &mut Self::Response, page: Self::Response) {
                all.$items.extend(page.$items);
                $(all.$beside.extend(page.$beside);)?
                all.next_page_token = page.next_page_token;
                $(all.$latest = page.$latest;)*
            }
        }
    )*};
}

paged! {
    pb::auth::v1::ListBindingsRequest => bindings;
    pb::auth::v1::ListIssuersRequest => issuers;
    pb::auth::v1::ListNamespacesRequest => namespaces;
    pb::auth::v1::ListRolesRequest => roles;
    pb::auth::v1::ListUsersRequest => users;
    pb::config::v1::ListRequest => documents;
    pb::discovery::v1::ListMaintenanceRequest => entries;
    pb::discovery::v1::ResolveRequest => instances;
    pb::event::v1::ListStreamsRequest => streams, last_position;
    pb::event::v1::ListTopicsRequest => topics;
    pb::group::v1::ListKafkaRequest => groups;
    pb::group::v1::ListRequest => groups;
    pb::lock::v1::ListRequest => locks, revision;
    pb::session::v1::ListRequest => sessions, revision;
    pb::shard::v1::ListRequest => sets + statuses;
    pb::sql::v1::GetRowsRequest => rows;
    pb::sql::v1::ListDefinitionsRequest => definitions;
    pb::sql::v1::ListQueriesRequest => queries, last_position;
    pb::transaction::v1::ListRequest => branches, read_time;
    pb::transaction::v1::ListResourcesRequest => resources, read_time;
}

/// The pages of a list, from [`Client::pages`]. Later pages may show later changes.
#[derive(Debug)]
pub struct Pages<R> {
    client: Client,
    /// `None` after the last page.
    request: Option<R>,
}

impl<R: Paged> Pages<R> {
    /// Reads the next page; `None` after the last.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// As the list's own method. The next call then reads the same page again.
    pub async fn next(&mut self) -> Result<Option<R::Response>, Error> {
        let Some(request) = self.request.clone() else { return Ok(None) };
        let page = self.client.call(request).await?;
        self.request = self.request.take().and_then(|request| request.after(&page));
        Ok(Some(page))
    }
}

impl Client {
    /// Reads a list page by page, from the request's `page_token` on.
    #[must_use]
    pub fn pages<R: Paged>(&self, request: R) -> Pages<R> {
        Pages { client: self.clone(), request: Some(request) }
    }

    /// Returns all pages of a list as one response. Later pages may show later changes.
    ///
    /// Cancel-safe.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), quorate_client::Error> {
    /// # let cluster = quorate::testing::Cluster::start(1).await;
    /// # let client = quorate_client::Client::builder().endpoints(cluster.endpoints()).build()?;
    /// use quorate_client::pb::lock::v1::ListRequest;
    ///
    /// let _held = (client.locks().lock("a").await?, client.locks().lock("b").await?);
    /// let all = client.all_pages(ListRequest { page_size: 1, ..Default::default() }).await?;
    /// assert_eq!(all.locks.len(), 2);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As the list's own method.
    pub async fn all_pages<R: Paged>(&self, request: R) -> Result<R::Response, Error> {
        let mut pages = self.pages(request);
        let mut all = pages.next().await?.expect("a list has a first page");
        while let Some(page) = pages.next().await? {
            R::append(&mut all, page);
        }
        Ok(all)
    }
}
